"""The parameters of HTTP requests, as types.

The OpenAPI document is generated from these types. The fields of a type are the path and query
parameters of a request. Unknown and repeated parameters are rejected, so a mistyped name is an
error.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal
from urllib.parse import parse_qsl, unquote, unquote_to_bytes

import msgspec
from msgspec import Meta
from starlette.datastructures import Headers
from starlette.requests import Request

from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.system.files import check_depth, text_of

SLOT_MAX: Final = (1 << 63) - 1
SLOT_IN_TAG: Final = "([0-9]{1,19})(?:-(?:gzip|deflate|br|zstd))?"
"""The pattern of an ETag without the quotes. A proxy that compresses appends the content coding."""
STEP_PATH: Final = "/v1/ring/step"
WAIT_S_MAX: Final = 600.0
"""Longest wait that a request may ask for, in seconds."""
PARAMETERS_MAX: Final = 16
"""Maximum number of parameters in a request."""
PICKS_MAX: Final = 16
"""Maximum number of members that a request may pick for one key."""
DEFAULT_RING: Final = "default"
"""The name of the default ring in requests and responses. No named ring can have this name."""
_UNITS_S: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "": 1.0}

Slot = Annotated[int, Meta(ge=0, le=SLOT_MAX)]
RingName = Annotated[str, Meta(description="The name of the ring.", min_length=1)]


class Level(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How fresh a response must be."""

    read: Annotated[
        Literal["local", "linearizable", "stale"],
        Meta(
            description="`linearizable`: the answer has everything that was acknowledged before "
            "the request. `stale`: answer even if the listener has not caught up since it started, "
            "or if its store has stopped and has only old rows."
        ),
    ] = "local"
    at_least: Annotated[
        Slot, Meta(description="Wait until this slot is reached, to read your own write.")
    ] = 0
    wait: Annotated[
        str,
        Meta(
            description="Wait for at most this time, such as `500ms`, `30s` or `5m`.",
            pattern="^[0-9]{1,6}(ms|s|m)?$",
        ),
    ] = "30s"

    @property
    def wait_s(self) -> float:
        """``wait`` in seconds, at most WAIT_S_MAX."""
        number = self.wait.rstrip("ms")
        return min(WAIT_S_MAX, int(number) * _UNITS_S[self.wait[len(number) :]])


class ReadParameters(Level, frozen=True, kw_only=True):
    """The parameters of every read of the state."""

    after: Annotated[
        Slot | None,
        Meta(
            description="Wait until the result has changed after this slot, or until `wait` "
            "expires."
        ),
    ] = None


class OfPrefix(ReadParameters, frozen=True, kw_only=True):
    """The parameters for reading the configuration keys with a prefix."""

    prefix: Annotated[str, Meta(description="Only keys with this prefix.")] = ""


class OfKey(ReadParameters, frozen=True, kw_only=True):
    """The parameters for a request about one key."""

    key: Annotated[str, Meta(description="The key, percent-encoded: `a/b` is `a%2Fb`.")]


class OfRing(ReadParameters, frozen=True, kw_only=True):
    """The parameters for reading one ring."""

    ring: RingName = DEFAULT_RING

    @property
    def name(self) -> str:
        """The name of the ring as the core has it: "" for the default ring."""
        return "" if self.ring == DEFAULT_RING else self.ring


class OfMembers(ReadParameters, frozen=True, kw_only=True):
    """The parameters for listing members."""

    ring: Annotated[
        Annotated[str, Meta(min_length=1)] | msgspec.UnsetType,
        Meta(description="Only the members of this ring (default: those of all rings)."),
    ] = msgspec.UNSET

    @property
    def only(self) -> OfRing | None:
        """The ring that the list is limited to, if any."""
        return None if self.ring is msgspec.UNSET else OfRing(ring=self.ring)


class OfRingKey(OfRing, frozen=True, kw_only=True):
    """The parameters for finding a key on a ring."""

    key: Annotated[str, Meta(description="The key, percent-encoded: `a/b` is `a%2Fb`.")]


class OfPick(OfRingKey, frozen=True, kw_only=True):
    """The parameters for routing a request."""

    count: Annotated[
        int, Meta(description="The maximum number of members in `picks`.", ge=1, le=PICKS_MAX)
    ] = 1
    stamp: Annotated[bool, Meta(description="Add `cache_stamp` to the response.")] = False


class OfGroupKey(ReadParameters, frozen=True, kw_only=True):
    """The parameters for finding the partition of a key."""

    group: Annotated[str, Meta(description="The name of the group.", min_length=1)]
    key: Annotated[
        str, Meta(description="The key, percent-encoded. In a group of names, it is the name.")
    ]


class OfStep(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The parameters for a step of a write or a read of a store."""

    do: Annotated[
        Literal["write", "read", "confirmed_read"],
        Meta(description="A `confirmed_read` relies on the clock of no owner in Python."),
    ]
    key: Annotated[str, Meta(description="The key, percent-encoded: `a/b` is `a%2Fb`.")]
    ring: RingName = DEFAULT_RING
    sender: Annotated[
        str,
        Meta(
            description="A name for reports of owners that fail. A node gives its id, and is then "
            "the first to be asked for a read.",
            max_length=256,
        ),
    ] = "gateway"
    wait: Annotated[
        str,
        Meta(
            description="The write or read fails this long after its first step.",
            pattern="^[0-9]{1,6}(ms|s|m)?$",
        ),
    ] = "30s"

    @property
    def wait_s(self) -> float:
        """``wait`` in seconds, at most WAIT_S_MAX."""
        return Level(wait=self.wait.strip()).wait_s


class OfMember(ReadParameters, frozen=True, kw_only=True):
    """The parameters for reading one member."""

    id: Annotated[str, Meta(description="The id of the member, percent-encoded.")]


class OfLock(ReadParameters, frozen=True, kw_only=True):
    """The parameters for reading one lock or election."""

    name: Annotated[str, Meta(min_length=1, description="The name, percent-encoded.")]


class OfLocks(ReadParameters, frozen=True, kw_only=True):
    """The parameters for listing locks or elections."""

    prefix: Annotated[str, Meta(description="Only names with this prefix.")] = ""


class Since(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Which changes to send."""

    since: Annotated[
        Slot | None,
        Meta(
            description="Begin after this slot; 0: with the whole state (default: from now on). "
            "The header `Last-Event-ID` takes precedence."
        ),
    ] = None
    kind: Annotated[
        Literal["config", "member", "lease", "claim"] | None,
        Meta(description="Only changes of this kind."),
    ] = None
    prefix: Annotated[str, Meta(description="Only keys or ids with this prefix.")] = ""
    read: Annotated[
        Literal["local", "stale"],
        Meta(description="`stale`: begin even if the listener has not caught up since it started."),
    ] = "local"


class Select(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a query."""

    sql: Annotated[str, Meta(description="One SELECT.")]
    params: Annotated[
        list[Any] | dict[str, Any] | None,
        Meta(description="The values of `?`, as a list, or of `$name`, as an object."),
    ] = None


def asked[Q: msgspec.Struct](request: Request, question: type[Q]) -> Q:
    """The path and query parameters of ``request``, as a struct of the type ``question``. Raises
    :class:`RefusedError` (400) if a parameter is invalid or given twice."""
    try:
        unquote_to_bytes(request.scope.get("raw_path") or b"").decode()
        query = parse_qsl(
            request.scope["query_string"].decode("ascii"),
            keep_blank_values=True,
            errors="strict",
            max_num_fields=PARAMETERS_MAX,
        )
    except UnicodeError as error:
        raise RefusedError(400, "invalid", "the URL is not valid UTF-8") from error
    except ValueError as error:
        why = f"the URL has more than {PARAMETERS_MAX} parameters"
        raise RefusedError(400, "invalid", why) from error
    given = dict(request.path_params)
    for name, value in query:
        if name in given:
            raise RefusedError(400, "invalid", f"{name!r} is given twice")
        given[name] = value
    return converted(given, question)


def converted[Q: msgspec.Struct](given: Mapping[str, str], question: type[Q]) -> Q:
    """Convert parameters from strings to a struct of the type ``question``. Raises
    :class:`RefusedError` (400) if they do not fit that type."""
    try:
        return msgspec.convert(given, question, strict=False)
    except msgspec.ValidationError as error:
        why = str(error)
        if "matching regex" in why and why.endswith("`$.wait`"):
            why = "wait must be a time such as 500ms, 30s or 5m, and above 0 for a write"
        raise RefusedError(400, "invalid", why) from error


def json_of[Q](body: bytes, kind: type[Q]) -> Q:
    """Decode a JSON body. An empty body counts as ``{}``. Raises :class:`RefusedError` (400) if the
    body is no valid ``kind``."""
    try:
        text = text_of(body)
        check_depth(text)
        return msgspec.json.decode(text or "{}", type=kind)
    except (ValueError, RecursionError) as error:
        raise RefusedError(400, "invalid", f"the body: {error}") from error


def select_of(body: bytes) -> Select:
    """Decode the body of a SQL request. Raises :class:`RefusedError` (400) if it is invalid."""
    try:
        return msgspec.json.decode(text_of(body), type=Select)
    except (ValueError, RecursionError) as error:
        raise RefusedError(400, "invalid", f"the body: {error}") from error


def check_repeated_name(request: Request) -> None:
    """Raise :class:`RefusedError` (400) if ``X-TRex-Name`` differs from the name in the path. A
    proxy that normalizes paths would otherwise give one lock or key two names."""
    if (header := request.headers.get("x-trex-name")) is None:
        return
    meant = unquote(header.encode("latin-1"))  # as bytes, so that plain UTF-8 works too
    if [meant] != list(request.path_params.values()):
        why = (
            f"X-TRex-Name is {meant!r:.200}, but the path is "
            f"{request.scope['path']!r:.200}. Nothing was done. If there is a proxy, make it pass "
            "the path unchanged. In nginx, write proxy_pass without a path, even without /"
        )
        raise RefusedError(400, "invalid", why)


def check_body_headers(headers: Headers) -> None:
    """Raise :class:`RefusedError` if a header says that the body is compressed or partial. Ignoring
    such a header would write what the caller did not mean."""
    codings = ",".join(headers.getlist("content-encoding")).lower().replace(",", " ").split()
    if set(codings) - {"identity"}:
        why = "Content-Encoding is not supported: send the body without compression"
        raise RefusedError(415, "unsupported_encoding", why, {"accept-encoding": "identity"})
    if "content-range" in headers:
        raise RefusedError(400, "invalid", "Content-Range is not supported: send the whole body")
