"""The logger of engines."""

import logging
from typing import Final

LOG: Final = logging.getLogger("trex.engine")
