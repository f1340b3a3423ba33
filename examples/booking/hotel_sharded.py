"""The bookings of a hotel, spread over groups of voters by their rooms."""

from datetime import UTC, date, datetime

from hotel import Booking, BookingError, RoomTakenError, Status, Stay, UnknownBookingError

from trex_paxos.service import command, current, query


class Hotel:
    """The bookings of the rooms in one bucket. A booking is known by its room and its number."""

    raises = (BookingError,)

    rooms: dict[int, list[Booking]]

    def __init__(self) -> None:
        self.rooms = {}

    @command(key="room")
    def book(self, room: int, guest: str, night: date) -> Booking:
        """Book a room. A guest who repeats the request gets the same booking."""
        stay = Stay(guest=guest, room=room, night=night)
        bookings = self.rooms.setdefault(room, [])
        for booking in bookings:
            if booking.status is Status.CONFIRMED and booking.stay.night == night:
                if booking.stay.guest != stay.guest:
                    raise RoomTakenError(f"room {room} is taken on {night}")
                return booking
        number = max((each.number for each in bookings), default=0) + 1
        now = datetime.fromtimestamp(current.time, UTC)
        bookings.append(Booking(number=number, stay=stay, made=now, slot=current.slot))
        return bookings[-1]

    @command(key="room")
    def cancel(self, room: int, number: int) -> Booking:
        """Free the room of a booking."""
        booking = self.booking(room, number)
        booking.status = Status.CANCELLED
        return booking

    @query(key="room")
    def booking(self, room: int, number: int) -> Booking:
        """The booking of a room with this number."""
        for booking in self.rooms.get(room, []):
            if booking.number == number:
                return booking
        raise UnknownBookingError(f"room {room} has no booking {number}")
