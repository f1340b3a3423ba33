"""One of three equal processes of an authorisation service: ``python app.py ID PORT``."""

import asyncio
import hashlib
import hmac
import logging
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

import uvicorn
from fastapi import Body, Depends, FastAPI, Header, HTTPException, Path, Request
from fastapi.responses import JSONResponse
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer
from rights import NameTakenError, Rights, User

from trex_paxos import open_voter
from trex_paxos.voters import TrexError

TOKEN_S = 24 * 3600

Name = Annotated[str, Path(pattern=r"^[a-z0-9_-]{1,64}$")]
Password = Annotated[str, Body(embed=True, min_length=8, max_length=1024)]
RequestKey = Annotated[str, Header(alias="Idempotency-Key", min_length=16)]
Bearer = Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())]


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Be a voter for as long as the application runs."""
    opening = open_voter(voter_id=app.state.id, service=app.state.version)
    async with opening as voter, voter.connect_service() as app.state.rights:
        yield


app = FastAPI(title="Authorisation", lifespan=lifespan)


@app.exception_handler(TrexError)
def try_again(_request: Request, error: Exception) -> JSONResponse:
    """The request may have been done or not. The client repeats it, at any process."""
    logging.getLogger("app").warning("%s", error)
    return JSONResponse({"detail": "Not available now. Send the same request again"}, 503)


def digest(text: str) -> str:
    """A fast hash, for text that cannot be guessed."""
    return hashlib.sha256(text.encode()).hexdigest()


async def stretch(password: str, salt: bytes) -> tuple[bytes, bytes]:
    """A hash to store, and a secret that is never stored. It is slow, so it runs in a thread."""
    both = await asyncio.to_thread(hashlib.scrypt, password.encode(), salt=salt, n=2**14, r=8, p=1)
    return both[:32], both[32:]


async def find(name: str) -> User:
    """The user as of now, whichever process changed it. An unknown one has no password."""
    return await app.state.rights.user(name) or User(0, b"", b"")


async def require(bearer: HTTPAuthorizationCredentials, role: str) -> str:
    """The name of the token's user. Refuses the request unless that user has the role."""
    name = bearer.credentials.partition(".")[0]
    user = await find(name)
    if user.tokens.get(digest(bearer.credentials), 0) < time.time():
        raise HTTPException(401, "The token is not valid")
    if role not in user.roles:
        raise HTTPException(403, f"{name} lacks the role {role}")
    return name


@app.post("/users/{name}", status_code=201)
async def sign_up(name: Name, password: Password, key: RequestKey) -> dict[str, int]:
    """Add a user. The salt comes from the request's key, so each process makes the same hash."""
    salt = digest(f"{name} {key}").encode()
    password_hash, _ = await stretch(password, salt)
    try:
        return {"number": await app.state.rights.sign_up(name, salt, password_hash)}
    except NameTakenError:
        raise HTTPException(409, f"The name {name} is taken") from None


@app.post("/users/{name}/tokens", status_code=201)
async def log_in(name: Name, password: Password, key: RequestKey) -> dict[str, str]:
    """Make a token. It comes from the request's key, so each process makes the same one."""
    user = await find(name)
    password_hash, secret = await stretch(password, user.salt)
    if not hmac.compare_digest(password_hash, user.password_hash):
        raise HTTPException(401, "The name or the password is wrong")
    token = f"{name}.{hmac.new(secret, key.encode(), 'sha256').hexdigest()}"
    await app.state.rights.add_token(name, digest(token), time.time() + TOKEN_S)
    return {"token": token}


@app.put("/users/{name}/roles/{role}")
async def grant(name: Name, role: Name, bearer: Bearer) -> dict[str, list[str]]:
    """Give a user a role. Only an admin may."""
    await require(bearer, "admin")
    roles = await app.state.rights.grant(name, role)
    if roles is None:
        raise HTTPException(404, f"There is no user {name}")
    return {"roles": roles}


@app.get("/check/{role}")
async def check(role: Name, bearer: Bearer) -> dict[str, str]:
    """What other services ask before they serve a request."""
    return {"user": await require(bearer, role)}


def main(version: type[Rights]) -> None:
    """Serve HTTP on this machine, with this version of the class."""
    logging.basicConfig(level=logging.INFO)
    app.state.id, app.state.version = int(sys.argv[1]), version
    uvicorn.run(app, port=int(sys.argv[2]), access_log=False)


if __name__ == "__main__":
    main(Rights)
