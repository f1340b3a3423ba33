"""Each invariant of a recovery, and each thing that a dormant voter withholds, in a short story."""

import socket
import time
from contextlib import closing
from functools import partial

import anyio
import pytest

from tests.e2e.recovery.site import FAR, SOON_S, eventually
from trex_paxos.core.request_errors import TrexError
from trex_paxos.voters import NotGranted, OutcomeUnknown, Rejected

ONE = pytest.mark.parametrize("site", [{"voters": 1}], ids=["one"], indirect=True)
DAY_S = 24 * 3600
LONG_MS = 600_000


async def back_up(site):
    """Returns the options that recover from this moment."""
    (site.directory / "old.backup").unlink(missing_ok=True)
    await site.do("snapshot", "save", "old.backup")
    return "--seed", "old.backup", "--revoked", site.no_revocations()


async def lose_the_disk(site):
    await site.kill(1)
    site.wipe(1)


def shift_clock(monkeypatch, seconds):
    monkeypatch.setattr(time, "time", lambda now=time.time: now() + seconds)
    monkeypatch.setattr(time, "time_ns", lambda now=time.time_ns: now() + seconds * 10**9)


# --- IP1 --------------------------------------------------------------------------------------


@ONE
async def test_a_second_recovery_from_the_same_backup_has_higher_slots(site, monkeypatch):
    await site.form()
    sources = await back_up(site)
    slots = []
    for hours in (0, 1):
        await lose_the_disk(site)
        with monkeypatch.context() as patch:
            shift_clock(patch, hours * 3600)
            slots.append(await site.recover(1, *sources))
        await site.start(1)
        await site.add(1)
        slots.append(await site.put("after"))
    assert slots == sorted(set(slots))


@ONE
@pytest.mark.parametrize(
    ("first_s", "second_s"), [(0, -300), (30 * DAY_S, 0)], ids=["slow", "ahead"]
)
async def test_data_that_is_ahead_of_the_clock_needs_after_slot(
    site, monkeypatch, first_s, second_s
):
    """Either the clock is slow now, or it was far ahead at the last recovery."""
    await site.form()
    listener = await site.listener()
    sources = await back_up(site)
    await lose_the_disk(site)
    with monkeypatch.context() as patch:
        shift_clock(patch, first_s)
        await site.recover(1, *sources)
    await site.start(1)
    await site.add(1)
    sources = await back_up(site)
    seen = await site.put("lost")
    await eventually(lambda: listener.status.applied >= seen)
    await lose_the_disk(site)

    with monkeypatch.context() as patch:
        shift_clock(patch, second_s)
        await site.recover_is_refused("--after-slot", 1, *sources)
        assert await site.recover(1, *sources, "--after-slot", seen) > seen
    await site.start(1)
    await site.add(1)
    await site.put("after")
    await eventually(lambda: sorted(listener.state.config)[:2] == ["k/after", "k/kept"])
    assert "k/lost" not in listener.state.config


@ONE
async def test_a_recovery_from_the_day_before_yesterday_must_be_repeated(site, monkeypatch):
    """A later one may have been in use meanwhile, and the listeners would not come back from it."""
    await site.form()
    sources = await back_up(site)
    await lose_the_disk(site)
    await site.recover(1, *sources)
    shift_clock(monkeypatch, 2 * DAY_S)
    await site.start(1)
    await site.add_is_refused("more than a day old", 1)
    await site.kill(1)
    await site.go_on_with(1)
    assert await site.keys() == ["kept"]


# --- IP2, IP3 and IP8 -------------------------------------------------------------------------


@ONE
async def test_a_command_in_flight_ends_as_unknown_and_its_client_goes_on(site):
    """The session would expect the lost command next, so the client could never write again."""
    await site.form()
    client = await site.client()
    await client.put("k/kept", "1")
    sources = await back_up(site)
    await client.put("k/lost", "1")
    await lose_the_disk(site)
    await site.go_on_with(1, *sources)

    async def writes():
        try:
            return await client.put("k/after", "1", deadline_s=5)
        except OutcomeUnknown:
            return None

    await eventually(writes, within_s=SOON_S / 2)
    assert await site.keys() == ["after", "kept"]


async def test_no_lease_is_renewed_but_its_lock_stays_taken(site):
    await site.form()
    client = await site.client()
    lease = (await client.grant(LONG_MS)).slot
    async with site.connect() as holder:
        with anyio.CancelScope() as dying:
            async with holder.lock("job", ttl_ms=LONG_MS) as held:
                await site.stop_level()
                dying.cancel()
    await site.go_on_with(1)

    assert await client.renew((lease,)) == ()
    (claim,) = await client.locks()
    assert claim.token == held.token
    with pytest.raises(NotGranted):
        async with client.lock("job", deadline_s=0):
            pass
    await site.do("lease", "revoke", claim.lease)
    async with (await site.client()).lock("job", deadline_s=SOON_S) as later:
        assert later.token > FAR


async def test_a_marked_member_keeps_its_lease_and_stays_up(site):
    await site.form()
    client = await site.client()
    async with client.registered("web", ttl_ms=LONG_MS, grace_s=600, linger_s=0) as member:
        await site.stop_level()
        await site.go_on_with(1)
        assert await client.renew((member.lease,)) == (member.lease,)
        assert (await client.member("web")).state == "up"


async def test_a_condition_on_the_version_before_a_lost_write_fails(site):
    """A program that has read only the older version cannot know that a write was undone."""
    await site.form()
    client = await site.client()
    before = (await client.get("k/kept")).slot
    joined = (await client.join("db")).slot
    await site.stop_level()
    slot = await site.go_on_with(1)

    assert (await client.member("db")).updated_slot == slot > joined
    with pytest.raises(Rejected):
        await (await site.client()).cas("k/kept", before, "2")


# --- IP4, IP5 and IP6 -------------------------------------------------------------------------


async def run_the_old_majority_after_a_recovery(site):
    """Returns a client that has used the recovery, whose voters are now stopped."""
    await site.form()
    await site.stop_level()
    site.copy_disk(2, "unreachable")
    site.wipe(2)
    await site.recover(1)
    await site.start(1, 2)
    await site.add(2)
    client = await site.client()
    await client.put("k/recovered", "1")
    await site.kill(1, 2)
    site.put_back(2, "unreachable")
    await site.start(2, 3)
    await site.follow(2, 3, slot=await site.put("stray"))
    await site.are_old(2, 3)
    return client


async def test_voters_with_a_leader_find_a_recovery_and_save_what_they_give_up(site):
    await run_the_old_majority_after_a_recovery(site)
    await site.start(1)
    await site.follow(2, 3)
    for voter in (2, 3):
        assert [b"k/stray" in each.read_bytes() for each in site.given_up(voter)] == [True]
    await site.status_says("before-recovery")

    for voter in (2, 3):
        site.given_up(voter)[0].rename(site.directory / f"moved-{voter}")
    await site.until_all((2, 3), lambda each: not each.given_up)


async def test_the_status_names_the_saved_file_of_a_voter_without_a_seat(site):
    await site.form()
    await site.kill(1)
    await site.follow(2, slot=await site.put("week"))
    await site.kill(2, 3)
    site.wipe(3)
    await site.recover(1)
    await site.start(1, 3)
    await site.add(3)
    await site.start(2)
    await site.follow(2)
    (saved,) = site.given_up(2)
    await site.status_says(saved.name)
    assert saved.name in (await site.trex("doctor", "--json")).text


async def test_a_client_does_not_go_back_to_the_old_majority(site):
    client = await run_the_old_majority_after_a_recovery(site)
    for call in (partial(client.get, "k/kept"), partial(client.put, "k/back", "1")):
        with pytest.raises(TrexError):
            await call(deadline_s=3)
    assert await site.keys() == ["kept", "stray"]


# --- IP7 --------------------------------------------------------------------------------------


async def test_even_going_back_is_refused_while_the_cluster_works(site):
    await site.form()
    sources = await back_up(site)
    await site.stop_level()
    await site.recover(1, *sources, "--go-back")
    await site.start(1, 2, 3)
    await site.put("week")
    await site.add_is_refused("The cluster works", 2, options=["--go-back"])
    assert await site.keys() == ["kept", "week"]


# --- IP9 --------------------------------------------------------------------------------------


@ONE
async def test_going_back_keeps_the_revocations_of_the_disk(site):
    await site.form()
    await site.do("cert", "issue", "thief", "--role", "writer")
    sources = await back_up(site)
    await site.do("cert", "revoke", "thief")
    await site.put("undone")
    await site.kill(1)
    await site.go_on_with(1, *sources, "--go-back")
    assert await site.keys() == ["kept"]
    assert await site.is_revoked("thief")


@ONE
async def test_a_backup_alone_needs_the_list_of_revocations(site):
    await site.form()
    await site.do("cert", "issue", "thief", "--role", "writer")
    await back_up(site)
    await site.do("cert", "revoke", "thief")
    await lose_the_disk(site)
    await site.recover_is_refused("--revoked", 1, "--seed", "old.backup")
    await site.go_on_with(1, "--seed", "old.backup", "--revoked", "authority/revoked.json")
    assert await site.is_revoked("thief")


# --- IP10 -------------------------------------------------------------------------------------


async def start_dormant(site):
    await site.stop_level()
    slot = await site.recover(1)
    await site.start(1)
    return slot


async def test_a_dormant_voter_shows_no_leader_era_or_slot(site):
    await site.form()
    await start_dormant(site)
    await site.group.until(lambda: site.group.running[1].state.leader.voter == 1)
    status = await site.status(1)
    assert (status.role, status.leader, status.eras) == ("dormant", 0, None)
    assert (status.fixed, status.applied, status.last_accepted) == (0, 0, 0)


async def test_a_dormant_voter_serves_no_read_or_backup(site):
    await site.form()
    await start_dormant(site)
    client = await site.client()
    with pytest.raises(TrexError):
        await client.get("k/kept", read="local", deadline_s=3)
    assert (await site.trex("snapshot", "--voter", 1, "--deadline", 3)).code
    assert (await site.trex("snapshot", "save", "none.backup", "--deadline", 2)).code
    told = await site.trex("status", "--deadline", 5)
    assert told.code == 4 and "trex voters add" in told.text, told


@pytest.mark.full
async def test_the_old_releases_add_wakes_no_recovery(site, old):
    await site.form()
    await start_dormant(site)
    site.wipe(2)
    await site.start(2)
    assert (await site.trex(*site.adding(2), "--deadline=4", release=old)).code
    await site.are_dormant(1)
    assert (await site.status(2)).fixed == 0


async def test_a_dormant_voters_archive_serves_nobody(site):
    await site.form()
    await start_dormant(site)
    assert await site.turns_away(1, "listener")
    assert await site.turns_away(1, "voter-2")


@pytest.mark.parametrize("site", [{"stream": "multicast"}], ids=["multicast"], indirect=True)
async def test_a_dormant_voter_sends_nothing_to_the_stream(site):
    await site.form()
    await start_dormant(site)
    stream = site.config.stream
    with closing(socket.socket(type=socket.SOCK_DGRAM)) as ear:
        ear.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        ear.bind((stream.group, stream.port))
        membership = socket.inet_aton(stream.group) + socket.inet_aton(stream.interface)
        ear.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
        ear.setblocking(False)
        await site.watch(1)
        with pytest.raises(BlockingIOError):
            ear.recv(1)

        site.wipe(2)
        await site.start(2)
        await site.add(2)
        await site.put("after")
        with anyio.fail_after(SOON_S):
            await anyio.wait_readable(ear)


async def test_a_lease_runs_out_only_one_ttl_after_the_add(site):
    ttl_s = 3
    await site.form()
    client = await site.client()
    async with client.lease(ttl_ms=1000 * ttl_s) as lease:
        await client.put("k/leased", "1", lease=lease.id)
        slot = await start_dormant(site)
        await site.watch(1, seconds=2 * ttl_s)
        assert site.group.running[1].state.fixed == slot

        site.wipe(2)
        await site.start(2)
        began_s = anyio.current_time()
        await site.add(2)

        async def has_run_out():
            return await site.keys() == ["kept"]

        await eventually(has_run_out)
        assert anyio.current_time() - began_s >= ttl_s
