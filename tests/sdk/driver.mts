// Makes the calls on its input with the JavaScript package. drivers.py describes the protocol.
// TypeScript checks this file, so the package's types must fit what the scenes see.

import { createInterface } from "node:readline";
import { inspect } from "node:util";
import { Listener, type Health, type Held, type Ring } from "../../sdk/javascript/trex.mjs";

type Command = { id: number; call: string; args: string[]; options: { writes?: string; isBrief?: boolean; ifHeld?: number }; body?: unknown };
type Call = { stop: AbortController; finish: PromiseWithResolvers<void>; lock?: Held; ring?: Ring; error?: Error };

const calls = new Map<number, Call>();
let trex: Listener;
let health = "pass";

const emit = (id: number, event: string, value: unknown = null) =>
  console.log(JSON.stringify({ id, event, value }));

async function check(): Promise<Health> {
  if (health === "hang") return new Promise(() => {});
  if (health === "pass" || health === "no") return health === "pass";
  throw health;
}

async function perform({ id, call, args: [a, b, ...rest], body, ...command }: Command, own: Call) {
  const { writes, isBrief, ifHeld, ...given } = command.options;
  const options = { ...given, signal: own.stop.signal, ...(ifHeld ? { ifHeld: calls.get(ifHeld)!.lock } : {}) };
  const work = async (lock: Held) => {
    own.lock = lock;
    const stopped = () => emit(id, "stop");
    lock.signal.addEventListener("abort", stopped);
    emit(id, "holds", lock.token satisfies number);
    if (writes) await trex.put(writes, "", { signal: lock.signal });
    if (!isBrief) await own.finish.promise;
    lock.signal.removeEventListener("abort", stopped);
  };
  switch (call) {
    case "open":
      return void (trex = new Listener(b === undefined ? [] : [b, ...rest], a));
    case "abort":
      return calls.get(Number(a))!.stop.abort();
    case "finish":
      return calls.get(Number(a))!.finish.resolve();
    case "held":
      return calls.get(Number(a))!.lock!.held();
    case "why":
      return inspect(calls.get(Number(a))!.error);
    case "health":
      return void (health = a);
    case "get":
      return trex.get(a, options).then((entry) => entry && [entry.value, entry.slot]);
    case "put":
      return trex.put(a, b, options);
    case "delete":
      return trex.delete(a, options);
    case "lock":
      return trex.lock(a, work, options);
    case "elect":
      return trex.elect(a, b, work, options);
    case "leader":
      return trex.leader(a, options).then((leader) => leader && [leader.value, leader.token]);
    case "register":
      return trex.register(a, body as object, check, options);
    case "pick":
      return trex.pick(a, options).then((member) => member && [member.id, member.address]);
    case "follow":
      for await (const ring of trex.follow(a, options)) {
        own.ring = ring;
        const members = ring.members.values().map(({ id, state, attributes }) => [id, [state, attributes]]);
        emit(id, "ring", [ring.slot, Object.fromEntries(members)]);
      }
      return;
    case "picks": {
      const [ring, count] = [calls.get(Number(a))!.ring!, Number(b)];
      const picksOf = (key: string) => (count === 1 ? [ring.pick(key)].filter((pick) => pick !== null) : ring.picks(key, count));
      return (body as string[]).map((key) =>
        picksOf(key).map((pick) => [pick.id, pick.address ?? "", pick.zone ?? "", pick.surely_serves, pick.stands_in]),
      );
    }
    case "age":
      return a ? calls.get(Number(a))!.ring!.age() : trex.age(options); // JSON turns Infinity into null
    case "ask":
      return trex.ask(a, b, body, {}, options.signal);
    case "watch":
      for await (const { name, slot, changes } of trex.watch(a, options)) {
        const values = changes.map((change) => [change.key, change.new?.value ?? null]);
        emit(id, name, [slot, Object.fromEntries(values)]);
      }
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const command: Command = JSON.parse(line);
  const own: Call = { stop: new AbortController(), finish: Promise.withResolvers() };
  calls.set(command.id, own);
  perform(command, own).then(
    (value) => emit(command.id, "done", value),
    (error) => {
      own.error = error;
      emit(command.id, "failed", error.name === "AbortError" ? "aborted" : (error.code ?? error.stack));
    },
  );
}
process.exit();
