"""The logger of engines."""

import logging
from typing import Final

from trex_paxos.runtime.logs import spell_out

LOG: Final = logging.getLogger("trex.engine")
LOG.addFilter(spell_out)
