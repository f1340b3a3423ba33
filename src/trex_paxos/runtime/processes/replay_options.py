"""The command-line options with which an operator accepts a replay that differs."""

from __future__ import annotations

from typing import Annotated

import typer

AcceptNewResults = Annotated[
    bool,
    typer.Option(
        "--accept-new-results",
        envvar="TREX_ACCEPT_NEW_RESULTS",
        help="Continue even if replayed commands produce different results than they did "
        "originally. Clients have already received the old results.",
    ),
]
AcceptEditedCommands = Annotated[
    bool,
    typer.Option(
        "--accept-edited-commands",
        envvar="TREX_ACCEPT_EDITED_COMMANDS",
        help="Replay a service's logged calls even if their commands have been edited. The "
        "results must still be the same.",
    ),
]
