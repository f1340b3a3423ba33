// Books rooms of examples/booking through a listener, with nothing but fetch (Node 26 or later).
// Usage: node book.mjs URL NIGHT ROOMS

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

const [url, night, rooms] = process.argv.slice(2);
const PATIENCE_MS = 120_000;

/** The result of a method. It repeats the request with one key, so a command is done once. */
async function call(method, args) {
  const headers = { "content-type": "application/json", "idempotency-key": randomUUID() };
  const request = { method: "POST", headers, body: JSON.stringify(args) };
  const address = new URL(`/v1/service/${method}?wait=2s`, url);
  const signal = AbortSignal.timeout(PATIENCE_MS);
  for (; !signal.aborted; await sleep(100)) {
    let status = 503;
    let answer;
    try {
      const response = await fetch(address, { ...request, signal });
      [status, answer] = [response.status, await response.json()];
    } catch (error) {
      answer = { message: error.message };
    }
    if (status === 200) return answer;
    if (status < 500 && status !== 408 && status !== 429) {
      throw Object.assign(new Error(answer.message), { name: answer.exception ?? answer.error });
    }
    console.error(`${answer.message}; asking again`);
  }
  throw new Error(`${method} has no result, and may have been done. Read the state to find out`);
}

for (let room = 1; room <= Number(rooms); room++) {
  try {
    const booking = await call("book", { stay: { guest: "ann@example.org", room, night } });
    console.log(`room ${room}: booking ${booking.number}`);
  } catch (error) {
    if (error.name !== "RoomTakenError") throw error;
    console.log(error.message);
  }
}
console.log(`${(await call("on", { night })).length} rooms are booked on ${night}`);
