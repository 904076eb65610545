"use strict";

/** @import { ErrorCode, RoomError } from "./types" */

/**
 * @param {ErrorCode} code
 * @param {string} text
 * @param {{ key?: string, cause?: unknown, data?: Uint8Array }} details
 * @returns {RoomError}
 */
function roomError(code, text, { key, cause, data } = {}) {
  const room = key === undefined ? "" : `room ${JSON.stringify(key)}: `;
  const why = cause === undefined ? "" : ` (${cause})`;
  const error = new Error(room + text + why, cause === undefined ? {} : { cause });
  // Not enumerable, so that a log of the error does not show the document.
  Object.defineProperty(error, "data", { value: data });
  return Object.assign(error, { code, key });
}

module.exports = { roomError };
