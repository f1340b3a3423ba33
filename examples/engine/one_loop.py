"""Three engines in one loop. A list is the disk, and a call is the network."""

from uuid import uuid4

from trex_paxos.engine import Engine, first_records


class Text:
    text = b"hello"

    def apply(self, _slot: int, command: bytes) -> bytes:
        self.text += command
        return self.text

    def query(self, _query: bytes) -> bytes:
        return self.text

    def snapshot(self) -> list[bytes]:
        return [self.text]

    def restore(self, data: bytes) -> None:
        self.text = data


cluster_id, voters = uuid4(), (1, 2, 3)
disks = {voter: first_records(cluster_id, voter=voter, voters=voters) for voter in voters}
engines = {voter: Engine(Text(), disks[voter]) for voter in voters}
engines[2].submit(b", world")

for _ in range(500):  # ten simulated seconds
    for voter, engine in engines.items():
        engine.tick()
        work = engine.take_work()
        for receiver, data in work.messages:
            engines[receiver].receive(data)
        for answer in work.answers:
            print(f"voter {voter} answers {answer.error or answer.result}")
        for write in work.writes:
            if write.replaces:
                disks[voter] = []
            disks[voter] += write.records
            engine.stored(write.number)
