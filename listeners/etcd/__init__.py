"""The endpoint that serves etcd's v3 API beside a listener. See docs/etcd.md."""
