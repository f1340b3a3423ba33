// Never run. TypeScript checks that a watched row has the type of its kind.

import type { Listener } from "../../sdk/javascript/trex.mjs";

export async function watch(trex: Listener) {
  for await (const { changes } of trex.watch("app/")) {
    changes[0].new?.value satisfies string | null | undefined;
    // @ts-expect-error: a key has no address
    changes[0].new?.address;
  }
  for await (const { changes } of trex.watch("web/", { kind: "member" })) changes[0].new?.attributes.version;
  for await (const { changes } of trex.events("prefix=web/")) {
    for (const change of changes) if (change.kind === "claim") change.new?.token satisfies number | null | undefined;
  }
}
