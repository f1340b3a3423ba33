// node caller.mjs ADDRESS watch|follow|pick COUNT: one step of the benchmark, which checks the count.
import assert from "node:assert/strict";
import { Listener } from "../../sdk/javascript/trex.mjs";

const [address, step, count] = process.argv.slice(2);
const trex = new Listener(address);
if (step === "watch") {
  const { value } = await trex.watch("app/").next();
  assert.equal(value.changes.length, Number(count));
} else if (step === "follow") {
  const { value } = await trex.follow().next();
  assert.equal(value.members.size, Number(count));
  assert.ok(value.pick("a"));
} else {
  for (let key = 0; key < Number(count); key++) assert.ok(await trex.pick(String(key)));
}
process.exit(0);
