"use strict";

const { startRooms } = require("./rooms.js");
const { postgresStore, valkeyStore } = require("./stores.js");
const { system } = require("./system.js");

/** @type {typeof import("./types").createRooms} */
const createRooms = (options) => startRooms(options, system);

module.exports = { createRooms, postgresStore, valkeyStore };
