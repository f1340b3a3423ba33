// Checks arguments. A slip such as NaN would otherwise turn a limit or a health check off.

import { inspect } from "node:util";

const DAY_MS = 86_400_000; // the longest lease

/** An error for a bad argument. */
export const invalid = (message) => Object.assign(new TypeError(message), { code: "invalid" });

const ofType = (type) => ({ what: `a ${type}`, fits: (value) => typeof value === type });
const integer = (min) => ({
  what: `an integer of at least ${min}`,
  fits: (value) => Number.isSafeInteger(value) && value >= min,
});
const milliseconds = (min) => ({
  what: `a number from ${min} to ${DAY_MS}`,
  fits: (value) => typeof value === "number" && value >= min && value <= DAY_MS,
});
const NAME = { what: "a string that is not empty", fits: (value) => typeof value === "string" && value };

/** An argument or option has the same rule in every method. */
const RULES = {
  key: ofType("string"),
  prefix: ofType("string"),
  text: ofType("string"),
  value: ofType("string"),
  id: NAME,
  kind: NAME,
  name: NAME,
  ring: NAME,
  check: ofType("function"),
  work: ofType("function"),
  stale: ofType("boolean"),
  ephemeral: ofType("boolean"),
  failures: integer(1),
  ifHeld: {
    what: "the argument of a lock's work",
    fits: (value) => value?.lease > 0 && typeof value.held === "function",
    isCondition: true,
  },
  ifSlot: { ...integer(0), what: "a slot, or 0 for a key that must not exist", isCondition: true },
  since: integer(0),
  intervalMs: milliseconds(1),
  lingerMs: milliseconds(0),
  timeoutMs: milliseconds(1),
  ttlMs: milliseconds(100),
  waitMs: milliseconds(0),
  fields: { what: "an object", fits: isObject },
  logger: { what: "an object with the method warn", fits: (value) => typeof value?.warn === "function" },
  options: { what: "an object", fits: isObject },
  signal: { what: "an AbortSignal", fits: (value) => value instanceof AbortSignal },
};

function isObject(value) {
  return Object.prototype.toString.call(value) === "[object Object]";
}

/** Throws unless each of the `values` follows the rule for its name. */
export function demand(values) {
  for (const [name, value] of Object.entries(values)) {
    const { what, fits } = RULES[name];
    if (!fits(value)) throw invalid(`${name} must be ${what}, not ${inspect(value)}`);
  }
}

/**
 * The `options`, which may have only these `names`. An undefined one counts as absent, unless it is
 * a condition: `{ ifSlot: entry?.slot }` must not become a plain write.
 */
export function allow(options, ...names) {
  demand({ options });
  for (const [name, value] of Object.entries(options)) {
    if (!names.includes(name)) throw invalid(`There is no option ${name}, only ${names.join(", ")}`);
    if (value !== undefined || RULES[name].isCondition) demand({ [name]: value });
  }
  return options;
}
