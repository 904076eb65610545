// SEEDS=5000 tries more seeds of each case, and FIRST_SEED=7 SEEDS=1 repeats one.
import assert from "node:assert/strict";
import process from "node:process";
import { test } from "node:test";
import { play } from "./world.mjs";

/** @import { Case, Step } from "./world.mjs" */

const FIRST_SEED = Number(process.env.FIRST_SEED ?? 0);
const SEEDS = Number(process.env.SEEDS ?? 100);
/** @type {Step[]} */
const PLANNED = ["move", "move", "move", "move", "ends", "rise"];
/** @type {[number, number]} */
const RARE = [5000, 7000];
/** @type {[number, number]} */
const QUICK = [50, 3000];

/**
 * @param {string} name @param {Case} setting
 * @param {(outcome: Awaited<ReturnType<typeof play>>, seed: string) => void} check
 * @param {string} [expectedCode] Some seed must report it, or the case would show nothing.
 */
function eachSeed(name, setting, check, expectedCode) {
  test(name, async (context) => {
    let [accepted, lost, deleted] = [0, 0, 0];
    const codes = new Set();
    for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed += 1) {
      const outcome = await play(setting, seed);
      const name = `seed ${seed}: ${JSON.stringify(outcome)}`;
      assert.deepEqual([outcome.madeTwice, outcome.cameBack, outcome.overwrites], [0, 0, 0], name);
      check(outcome, name);
      deleted += outcome.deleted;
      accepted += outcome.accepted;
      lost += outcome.lost.length;
      for (const code of outcome.codes) codes.add(code);
    }
    context.diagnostic(`${lost} of ${accepted} accepted edits lost`);
    assert.ok(accepted > 30 * SEEDS, "the editors were kept waiting");
    if (setting.steps.includes("delete") && SEEDS >= 100) assert.ok(deleted > 0);
    if (expectedCode && SEEDS >= 100) assert.ok(codes.has(expectedCode));
  });
}

/** @type {Record<string, Case>} */
const HEALTHY = {
  "moves 6 s apart": { steps: ["move"], apart: RARE },
  "quick moves, and pods that end": { steps: PLANNED, apart: QUICK },
  "pods that are no longer selected": { steps: ["deselected"], apart: QUICK },
  "tokens that fall": { steps: [...PLANNED, "fall"], apart: QUICK },
  "rooms that are deleted between moves": { steps: [...PLANNED, "delete"], apart: QUICK },
  "a store that forgets its last writes": { steps: ["failover"], apart: RARE },
};
for (const [name, setting] of Object.entries(HEALTHY)) {
  eachSeed(`nothing is lost or forced: ${name}`, setting, ({ lost, codes }, seed) => {
    assert.deepEqual([lost, codes], [[], []], seed);
  });
}

eachSeed(
  "nothing is lost or forced: slow accepts, slow askers and a slow store",
  {
    steps: [...PLANNED, "deselected"],
    apart: [5000, 40_000],
    keys: 12,
    stretch: 4,
    turn: 1500,
    query: 5000,
  },
  ({ lost, codes }, seed) => {
    const others = codes.filter((code) => code !== "SaveSlow" && code !== "SaveOverdue");
    assert.deepEqual([lost, others], [[], []], seed);
  },
  "SaveSlow",
);

eachSeed(
  "a router that is 5 s behind loses nothing, and takes no room from its users",
  { steps: ["move"], apart: RARE, isBehind: true },
  ({ lost, codes, takenFromUsers }, seed) => {
    assert.deepEqual([lost, codes, takenFromUsers], [[], [], 0], seed);
  },
);

eachSeed(
  "nothing is lost while a quarter of the calls to the store fail, or take effect late",
  { steps: PLANNED, apart: QUICK, storeFails: true },
  ({ lost }, seed) => assert.deepEqual(lost, [], seed),
  "SaveFailed",
);

eachSeed(
  "nothing is lost or forced in outages of the store, although rooms move and pods end",
  { steps: [...PLANNED, "outage", "outage"], apart: RARE, stretch: 4 },
  ({ lost, codes }, seed) => {
    assert.deepEqual([lost, codes.filter((code) => !code.startsWith("Save"))], [[], []], seed);
  },
  "SaveOverdue",
);

eachSeed(
  "a deleted room stays deleted, although calls to the store take effect late",
  { steps: ["move", "delete"], apart: RARE, storeFails: true },
  ({ lost }, seed) => assert.deepEqual(lost, [], seed),
  "SaveFailed",
);

eachSeed(
  "pods that cannot reach each other wait for the previous owner",
  { steps: ["move"], apart: RARE, isBlocked: true },
  ({ lost }, seed) => assert.deepEqual(lost, [], seed),
);

eachSeed(
  "if no previous owner is named either, each lost edit is reported",
  { steps: ["deselected"], apart: RARE, isBlocked: true },
  ({ lost }, seed) => assert.ok(!lost.some((edit) => edit.isSilent), seed),
  "Lost",
);

eachSeed(
  "crashes and pauses lose only edits of the pod that failed",
  { steps: ["crash", "node", "pause"], apart: RARE },
  ({ lost }, seed) => assert.ok(lost.every((edit) => edit.isOfFailedPod && !edit.isSilent), seed),
  "Forced",
);

eachSeed(
  "no crash or outage loses an edit for which `saved` has resolved",
  { steps: ["crash", "pause", "move", "outage"], apart: RARE, stretch: 2, awaitsSaves: true },
  ({ lost, durable }, seed) => assert.ok(durable > 0 && !lost.some((edit) => edit.wasSaved), seed),
  "Forced",
);

// Edits that only the former primary had are lost here. What every case checks must still hold.
/** @type {Record<string, Omit<Case, "apart">>} */
const FORGETFUL = {
  "moves and deletions": { steps: ["failover", "failover", "move", "ends", "rise", "delete"] },
  "calls that take effect late": { steps: ["failover", "move", "delete"], storeFails: true },
  "rooms that are taken by force": { steps: ["failover", "pause", "delete"] },
  "pods that cannot reach each other": { steps: ["failover", "deselected"], isBlocked: true },
};
for (const [name, setting] of Object.entries(FORGETFUL)) {
  const title = `after a failover of the store, no copy overwrites another's save: ${name}`;
  eachSeed(title, { ...setting, apart: QUICK }, () => {}, "Lost");
}
