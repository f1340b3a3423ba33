"""The bookings of a hotel, version 2: a cancellation costs a fee."""

from collections import defaultdict
from datetime import UTC, date, datetime
from enum import StrEnum

from pydantic import BaseModel, Field, field_validator

from trex_paxos.service import command, current, query

CANCELLATION_FEE = 20


class BookingError(Exception):
    """The hotel refuses a request."""


class UnknownBookingError(BookingError):
    """No booking has this number."""


class ConflictError(BookingError):
    """The request does not fit what has happened before."""


class RoomTakenError(ConflictError):
    """Another booking has this room for this night."""


class Status(StrEnum):
    """Whether a booking holds its room."""

    CONFIRMED = "confirmed"
    CANCELLED = "cancelled"


class Stay(BaseModel):
    """What a guest asks for."""

    guest: str = Field(pattern=r"^\S+@\S+$", max_length=200)
    room: int = Field(ge=1)
    night: date

    @field_validator("guest")
    @classmethod
    def in_lower_case(cls, guest: str) -> str:
        """An address has one spelling."""
        return guest.lower()


class Booking(BaseModel):
    """A stay that the hotel has accepted. With its `slot`, SQL can tell who made it."""

    number: int
    stay: Stay
    made: datetime
    slot: int
    status: Status = Status.CONFIRMED
    fee: int = 0


class Hotel:
    """All bookings by number, and for each night the number of the booking in each room."""

    level_known = 2
    raises = (BookingError,)

    bookings: dict[int, Booking]
    nights: defaultdict[date, dict[int, int]]

    def __init__(self) -> None:
        self.bookings = {}
        self.nights = defaultdict(dict)

    @command
    def book(self, stay: Stay) -> Booking:
        """Book a room. A guest who repeats the request gets the same booking."""
        rooms = self.nights[stay.night]
        if stay.room not in rooms:
            number, now = len(self.bookings) + 1, datetime.fromtimestamp(current.time, UTC)
            self.bookings[number] = Booking(number=number, stay=stay, made=now, slot=current.slot)
            rooms[stay.room] = number
        booking = self.bookings[rooms[stay.room]]
        if booking.stay.guest != stay.guest:
            raise RoomTakenError(f"room {stay.room} is taken on {stay.night}")
        return booking

    @command
    def cancel(self, number: int) -> Booking:
        """Free the room of a booking."""
        booking = self.booking(number)
        if booking.status is Status.CONFIRMED:
            booking.status = Status.CANCELLED
            del self.nights[booking.stay.night][booking.stay.room]
            if current.level >= 2:
                booking.fee = CANCELLATION_FEE
        return booking

    @query
    def booking(self, number: int) -> Booking:
        """The booking with this number."""
        if number not in self.bookings:
            raise UnknownBookingError(f"there is no booking {number}")
        return self.bookings[number]

    @query
    def on(self, night: date) -> list[Booking]:
        """The confirmed bookings of a night."""
        rooms = self.nights.get(night, {})  # [night] would add a key, and a query must not
        return [self.bookings[number] for number in rooms.values()]
