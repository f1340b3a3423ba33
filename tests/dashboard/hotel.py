"""A service for the dashboard's recordings, plain and sharded."""

from trex_paxos.service import command, query


class Hotel:
    raises = (LookupError,)
    guests: dict[str, dict[int, str]]

    def __init__(self) -> None:
        self.guests = {}

    @command
    def book(self, room: str, night: int, guest: str) -> None:
        if self.guests.setdefault(room, {}).setdefault(night, guest) != guest:
            raise LookupError("the room is taken")

    @command
    def cancel(self, room: str, night: int) -> None:
        self.guests.get(room, {}).pop(night, None)

    @command
    def close_room(self, room: str) -> None:
        self.guests.pop(room, None)

    @query
    def free_nights(self, room: str) -> list[int]:
        return [night for night in range(365) if night not in self.guests.get(room, {})]

    @query
    def guest(self, room: str, night: int) -> str | None:
        return self.guests.get(room, {}).get(night)


def _by_room(mark, method):
    copy = type(method)(method.__code__, method.__globals__)
    copy.__annotations__ = method.__annotations__
    return mark(key="room")(copy)


class Hotels(Hotel):
    book = _by_room(command, Hotel.book)
    cancel = _by_room(command, Hotel.cancel)
    close_room = _by_room(command, Hotel.close_room)
    free_nights = _by_room(query, Hotel.free_nights)
    guest = _by_room(query, Hotel.guest)
