// A user of the npm package etcd3: node etcd3.js ADDRESS SCENARIO. It fails by an assertion.
"use strict";
const { deepEqual, equal, ok, rejects } = require("node:assert/strict");
const { on, once } = require("node:events");
const { Etcd3, EtcdLeaseInvalidError, EtcdLockFailedError } = require("etcd3");

const [address, scenario] = process.argv.slice(2);
const connect = () => new Etcd3({ hosts: `http://${address}` });
const [client, other] = [connect(), connect()];
const LONG_S = 600;

// The watcher's next `count` events, as [type, key, value, value before].
async function events(watcher, count) {
  const found = [];
  for await (const [response] of on(watcher, "data")) {
    for (const { type, kv, prev_kv } of response.events) {
      found.push([type, `${kv.key}`, `${kv.value}`, prev_kv && `${prev_kv.value}`]);
    }
    if (found.length >= count) return found;
  }
}

const scenarios = {
  async watch() {
    const watch = () => client.watch().prefix("watch/").withPreviousKV();
    const watcher = await watch().create();
    const live = events(watcher, 3);
    const first = await other.put("watch/a").value("1");
    await other.put("watched-not").value("1");
    await other.put("watch/a").value("2");
    const last = await other.delete().key("watch/a");
    const expected = [
      ["Put", "watch/a", "1", null],
      ["Put", "watch/a", "2", "1"],
      ["Delete", "watch/a", "", "2"],
    ];
    deepEqual(await live, expected);
    await watcher.cancel();
    const replay = () => watch().startRevision(first.header.revision).watcher();
    deepEqual(await events(replay(), 3), expected);
    await other.kv.compact({ revision: last.header.revision });
    await rejects(events(replay(), 1), /Watcher canceled/);
  },

  async lease() {
    const kept = client.lease(LONG_S, { autoKeepAlive: false });
    await kept.put("lease/kept").value("1");
    equal((await kept.keepaliveOnce()).TTL, `${LONG_S}`);
    const ID = await kept.grant();
    const left = await other.leaseClient.leaseTimeToLive({ ID, keys: true });
    deepEqual(left.keys.map(String), ["lease/kept"]);

    const ended = events(await other.watch().prefix("lease/").only("delete").create(), 1);
    await client.lease(10, { autoKeepAlive: false }).put("lease/short").value("1");
    deepEqual(await ended, [["Delete", "lease/short", "", null]]);

    await other.leaseClient.leaseRevoke({ ID });
    equal(await client.get("lease/kept"), null);
    await rejects(kept.keepaliveOnce(), EtcdLeaseInvalidError);
    await rejects(other.put("lease/late").value("1").lease(ID).exec(), EtcdLeaseInvalidError);
  },

  async lock() {
    const acquire = each => each.lock("lock").ttl(LONG_S).acquire();
    for (let round = 0; round < 5; round++) {
      const tries = await Promise.allSettled([client, other, client, other].map(acquire));
      const holders = tries.filter(each => each.value);
      equal(holders.length, 1);
      equal(tries.filter(each => each.reason instanceof EtcdLockFailedError).length, 3);
      await holders[0].value.release();
    }
  },

  async stm() {
    const [workers, rounds] = [[client, other, client, other], 10];
    let attempts = 0;
    await client.put("stm").value(0);
    const increment = async tx => {
      attempts++;
      await tx.put("stm").value((await tx.get("stm").number()) + 1);
    };
    const work = async each => {
      for (let round = 0; round < rounds; round++) {
        await each.stm({ retries: workers.length * rounds }).transact(increment);
      }
    };
    await Promise.all(workers.map(work));
    equal(await client.get("stm").number(), workers.length * rounds);
    ok(attempts > workers.length * rounds, "no transaction met another");
  },

  async election() {
    const [mine, theirs] = [client, other].map(each => each.election("chair", LONG_S));
    const observer = await connect().election("chair").observe();
    const observed = async name => {
      while (observer.leader() !== name) await once(observer, "change");
    };
    const first = await mine.campaign("a").wait();
    await observed("a");
    const second = theirs.campaign("b");
    let elected = false;
    const succession = second.wait().then(() => (elected = true));
    await once(second, "_isWaiting");
    await first.proclaim("a2");
    await observed("a2");
    equal(elected, false);
    await first.resign();
    await succession;
    await observed("b");
    await second.resign();
    await observed(undefined);
  },
};

scenarios[scenario]().then(() => process.stdout.write("done", () => process.exit()));
