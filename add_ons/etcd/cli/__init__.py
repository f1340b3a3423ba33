"""``trex config import --from-etcd``. Its options are in ``cli.etcd_options``."""
