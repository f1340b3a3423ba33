"""All mutants. Each module below this folder lists those of one folder of the product."""

from importlib import import_module
from pathlib import Path

_HERE = Path(__file__).parent
_PARTS = sorted(path.relative_to(_HERE).with_suffix("").parts for path in _HERE.rglob("[!_]*.py"))

MUTANTS = tuple(
    mutant for part in _PARTS for mutant in import_module(".".join((__name__, *part))).MUTANTS
)
