"""The options of ``trex config import --from-etcd``. The options for TLS and for logging in are the
same as etcdctl's.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

from trex_paxos.cli.common import USAGE, end

FromEtcd = Annotated[
    str | None,
    typer.Option(
        "--from-etcd",
        envvar="TREX_CONFIG_IMPORT_FROM_ETCD",
        metavar="URL",
        help=(
            "Copy the etcd cluster that has a member at this address, such as https://etcd-1:2379."
        ),
    ),
]
Overwrite = Annotated[
    bool,
    typer.Option(
        "--overwrite",
        envvar="TREX_CONFIG_IMPORT_OVERWRITE",
        help="If other clients have written or deleted keys in TRex, replace those keys with "
        "etcd's. Also revoke leases that have ended in etcd, even if a client may be renewing "
        "them in TRex.",
    ),
]
Prune = Annotated[
    bool,
    typer.Option(
        "--prune",
        envvar="TREX_CONFIG_IMPORT_PRUNE",
        help="Delete all keys that are not in etcd, no matter who wrote them.",
    ),
]
KeepOthers = Annotated[
    bool,
    typer.Option(
        "--keep-others",
        envvar="TREX_CONFIG_IMPORT_KEEP_OTHERS",
        help="Keep the keys that are not in etcd and were not written by the import, and do not "
        "compare them.",
    ),
]
AllowLowerRevisions = Annotated[
    bool,
    typer.Option(
        "--allow-lower-revisions",
        envvar="TREX_CONFIG_IMPORT_ALLOW_LOWER_REVISIONS",
        help="Import even if the keys get lower revisions than they had in etcd. That breaks "
        "Kubernetes, fencing tokens, and clients that keep a revision.",
    ),
]
Cacert = Annotated[
    Path | None,
    typer.Option(
        "--cacert",
        envvar="ETCDCTL_CACERT",
        help="The CA certificate for verifying etcd's certificate.",
    ),
]
Cert = Annotated[
    Path | None, typer.Option("--cert", envvar="ETCDCTL_CERT", help="Your certificate for etcd.")
]
CertKey = Annotated[
    Path | None, typer.Option("--key", envvar="ETCDCTL_KEY", help="The private key of --cert.")
]
SkipVerify = Annotated[
    bool,
    typer.Option(
        "--insecure-skip-tls-verify",
        envvar="ETCDCTL_INSECURE_SKIP_TLS_VERIFY",
        help="Do not check etcd's certificate.",
    ),
]
User = Annotated[
    str | None,
    typer.Option(
        "--user",
        envvar="ETCDCTL_USER",
        metavar="NAME",
        help="A user of etcd that may read every key. NAME:PASSWORD gives its password too.",
    ),
]
Password = Annotated[
    str | None,
    typer.Option(
        "--password", envvar="ETCDCTL_PASSWORD", help="The password of --user (default: ask)."
    ),
]
UsersFile = Annotated[
    Path | None,
    typer.Option(
        "--users",
        envvar="TREX_CONFIG_IMPORT_USERS",
        metavar="FILE",
        help="Also write etcd's users and their rights into this new file, for a listener's "
        "--users. At a terminal, the import asks for their passwords.",
    ),
]


def login_of(user: str | None, password: str | None) -> tuple[str, str]:
    """The user's name and password, found by etcdctl's rules. Both are empty without a ``user``.
    ``user`` may be NAME:PASSWORD. A missing password is asked for at the terminal; without a
    terminal, the command exits."""
    if not user:
        return "", ""
    if password:
        return user, password
    name, colon, password = user.partition(":")
    if colon:
        return name, password
    if not (sys.stdin and sys.stdin.isatty()):
        end(USAGE, f"The password of {name!r} is missing. Give --password, or ETCDCTL_PASSWORD")
    import getpass

    try:
        return name, getpass.getpass(f"Password of {name} in etcd: ")
    except EOFError:
        end(USAGE, "No password was given")
