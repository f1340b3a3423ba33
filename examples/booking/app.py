"""The hotel's web API. It keeps no state, so any number of these processes can run."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import date

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from hotel import Booking, BookingError, Hotel, Stay, UnknownBookingError

from trex_paxos import connect_service
from trex_paxos.voters import TrexError


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Connect to the cluster that TREX_CONFIG names."""
    async with connect_service(Hotel) as app.state.hotel:
        yield


app = FastAPI(title="Hotel", lifespan=lifespan)


@app.exception_handler(BookingError)
def refuse(_request: Request, error: Exception) -> JSONResponse:
    """The hotel's own errors arrive as it raised them."""
    code = 404 if isinstance(error, UnknownBookingError) else 409
    return JSONResponse({"detail": str(error)}, code)


@app.exception_handler(TrexError)
def try_again(_request: Request, _error: Exception) -> JSONResponse:
    """The request may have been done or not. Each one is safe to repeat."""
    return JSONResponse({"detail": "Not available now. Send the same request again"}, 503)


@app.post("/bookings", status_code=201)
async def book(stay: Stay) -> Booking:
    """Book a room for a night."""
    return await app.state.hotel.book(stay)


@app.get("/bookings/{number}")
async def booking(number: int) -> Booking:
    """Show a booking."""
    return await app.state.hotel.booking(number)


@app.delete("/bookings/{number}")
async def cancel(number: int) -> Booking:
    """Cancel a booking."""
    return await app.state.hotel.cancel(number)


@app.get("/nights/{night}")
async def on(night: date) -> list[Booking]:
    """List the bookings of a night."""
    return await app.state.hotel.on(night)
