"""What ports send to a watch, for the fuzzer."""

from trex_paxos.client.watch.etcd_port import line_in
from trex_paxos.client.watch.exchange import failure_in
from trex_paxos.client.watch.http_port import changes_in

EVENT = (
    '{"slot":8,"changes":[{"kind":"config","key":"a","old":{"value":null,"slot":2,'
    '"value_base64":"/w=="},"new":{"value":"v","slot":8,"lease":3}},{"kind":"member","key":"m",'
    '"old":null,"new":{"weight":1,"state":"up","attributes":{"a":"b"},"tokens":["7"]}}]}'
)
LINE = (
    '{"result":{"header":{"revision":"8"},"events":[{"type":"DELETE","kv":{"key":"YQ==",'
    '"mod_revision":"8"},"prev_kv":{"key":"YQ==","mod_revision":"2","version":"2","value":"/w=="}}]}}'
)
FAILURE = '{"error":"forbidden","message":"your certificate was revoked"}'


def read_event(text):
    return changes_in(text.encode(errors="surrogatepass"))


def read_failure(text):
    return failure_in(text.encode(errors="surrogatepass"))


def read_line(text):
    result = line_in(text.encode(errors="surrogatepass")).result
    return result and [each.change() for each in result.events]
