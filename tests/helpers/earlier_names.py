"""Lets today's tests and benchmarks import the modules of 0.14.0 by today's names.

``check_out`` copies this file beside the package of such a release, as ``sitecustomize.py``. So it
must run on that release's Python too.
"""

import re
import sys
from importlib import import_module
from importlib.machinery import ModuleSpec

EARLIER = {
    r"client\.(driver|do|when|txnfile|machines)\b": r"voters.\1",
    r"client\.(deliveries|kept_leases)\b": r"runtime.\1",
    r"client\b": "voters.client",
    r"agent\.render\b": "render",
    r"cli\.(demo|dev|keyfiles|importers)\b": r"dashboard.\1",
    r"health\.fmt\b": "dashboard.fmt",
    r"(cli|health|admin)\b": r"dashboard.\1",
    r"runtime\.(identity|interpreter|output|processes|system)\b": "runtime",
}


class EarlierNames:
    def find_spec(self, name, _path=None, _target=None):
        for pattern, earlier in EARLIER.items():
            old, found = re.subn(rf"^trex_paxos\.{pattern}", f"trex_paxos.{earlier}", name)
            if found:
                return ModuleSpec(name, self, loader_state=old)
        return None

    def create_module(self, _spec):
        return None

    def exec_module(self, module):
        old = import_module(module.__spec__.loader_state)
        if hasattr(old, "__path__"):  # a stand-in, so that `from PACKAGE import MODULE` comes here
            vars(module).update(__path__=[], __getattr__=lambda name: getattr(old, name))
        else:
            sys.modules[module.__name__] = old


if __name__ == "sitecustomize":
    sys.meta_path.insert(0, EarlierNames())
