"""``trex config import --from-etcd``. Its options are in ``dashboard.cli.etcd_options``."""
