"""The next version of ``app.py``, in which users can log out: ``python app_2.py ID PORT``."""

import rights
from app import Bearer, app, digest, main

from trex_paxos.service import command


class Rights(rights.Rights):
    """In a service of your own, you would edit the class instead."""

    @command(level=2)
    def end_token(self, name: str, token_hash: str) -> None:
        """End a token. Its hash stays, so that a late copy of the login cannot bring it back."""
        if name in self.users and token_hash in self.users[name].tokens:
            self.users[name].tokens[token_hash] = 0.0


@app.delete("/token", status_code=204)
async def log_out(bearer: Bearer) -> None:
    """End the token of this request. The answer is 503 until the level is raised."""
    token = bearer.credentials
    await app.state.rights.end_token(token.partition(".")[0], digest(token))


if __name__ == "__main__":
    main(Rights)
