"""Run the demo and some tests with the lowest version of each library that pyproject.toml allows:
``python -m tests.tooling.lowest [ARGUMENTS OF PYTEST]``.

The libraries go into a new virtual environment, so that every process that a test starts has them
too. pytest loads this module there as a plugin.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from tests.tooling.versions import PROJECT, REQUIRED

ROOT = Path(__file__).parents[2]
DEVELOPMENT = {
    each.name: each for each in map(Requirement, PROJECT["optional-dependencies"]["dev"])
}
TOOLS = (
    *("aetcd", "gunicorn", "h2", "httpx", "hypothesis"),
    *("pytest", "pytest-timeout", "pytest-xdist"),
)
"""The development tools that the selection needs."""
SELECTION = (
    # typer and pyyaml
    "tests/cli/test_cli.py",
    "tests/cli/test_help.py",
    "tests/cli/keyfiles/test_formats.py",
    # textual and rich
    "tests/dashboard/test_pictures.py",
    # starlette, uvicorn, h11, FastAPI and prometheus-client
    "tests/listeners/http/test_http.py",
    "tests/listeners/http/test_mounted.py",
    "tests/listeners/http/test_service.py",
    "tests/runtime/test_uvicorn.py",
    "tests/e2e/docs/test_http_manual.py",
    "tests/e2e/docs/test_follow_the_ring.py",
    "tests/e2e/operations/test_monitoring.py::test_probes_tell_who_has_a_quorum_and_who_is_stopped",
    # protobuf and hpack
    "tests/add_ons/etcd/wire/test_gateway.py",
    "tests/add_ons/etcd/wire/test_grpc.py",
    "tests/add_ons/etcd/wire/test_port.py",
    # cryptography. The demo uses pynacl and uvloop.
    "tests/admin/test_authority.py",
    "tests/runtime/test_authorities.py",
    "tests/e2e/security/test_cert_auth.py",
    # anyio
    "tests/listeners/test_sniffio.py",
    "tests/runtime/test_acceptor.py",
    "tests/add_ons/partitions/test_worker.py::test_a_join_and_a_stop_move_only_what_they_must",
    # dnspython
    "tests/agent/dns/test_answers.py",
    "tests/agent/dns/test_bad_input.py",
    # duckdb
    "tests/listeners/sql/test_allowed.py",
    "tests/listeners/sql/test_params.py",
    "tests/listeners/sql/test_sql.py",
    "tests/listeners/store/test_history_size.py",
    "tests/listeners/store/test_incidents.py",
    "tests/listeners/store/test_nodes.py",
    "tests/listeners/store/test_saving.py",
    "tests/listeners/store/test_time_travel.py",
)
PRINT_VERSIONS = """
import sys
from importlib.metadata import version
print(*map(version, sys.argv[1:]))
"""


def floors() -> dict[str, Version]:
    """The lowest allowed version of each library, by name. FastAPI is for the examples."""
    found = {}
    for library in (*REQUIRED.values(), DEVELOPMENT["fastapi"]):
        if library.marker is None or library.marker.evaluate():
            (floor,) = (each.version for each in library.specifier if each.operator == ">=")
            found[library.name] = Version(floor)
    return found


def pytest_sessionstart() -> None:
    """Refuse to test if a child process finds any other version, as it may through PYTHONPATH."""
    wanted = floors()
    printed = subprocess.check_output([sys.executable, "-c", PRINT_VERSIONS, *wanted], text=True)
    found = dict(zip(wanted, map(Version, printed.split()), strict=True))
    if others := [f"{name} {found[name]}" for name in wanted if found[name] != wanted[name]]:
        raise pytest.UsageError(f"These are not the lowest allowed versions: {', '.join(others)}")


def main(arguments: list[str]) -> int:
    pins = [f"{name}=={version}" for name, version in floors().items()]
    tools = [str(DEVELOPMENT[name]) for name in TOOLS]
    print(*pins, flush=True)
    with tempfile.TemporaryDirectory(prefix="trex-lowest-") as folder:
        python = Path(folder) / "bin" / "python"
        subprocess.run([sys.executable, "-m", "venv", folder], check=True)
        install = python, "-m", "pip", "install", "-qq", "--no-compile"
        subprocess.run([*install, *pins, *tools, "sniffio", "--editable", ROOT], check=True)
        if not arguments:
            subprocess.run([python.with_name("trex"), "demo"], check=True)
        run = python, "-m", "pytest", "-p", "tests.tooling.lowest", "-n", "2", "--dist", "worksteal"
        return subprocess.run([*run, *(arguments or SELECTION)], cwd=ROOT).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
