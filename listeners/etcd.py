"""The entry point of the child process that serves etcd's API for ``trex-listener run --etcd``. The
implementation is in ``trex_paxos.etcd.process``.

Do not rename this module. During an upgrade, a listener of the older version may still be running,
and it uses this name to restart its child from the newly installed files.
"""

import gc
import sys

if __name__ == "__main__":
    gc.disable()  # nothing that is imported is garbage
    from trex_paxos.add_ons import load_add_on

    main = load_add_on("etcd.process").main
    gc.enable()
    sys.exit(main())
