"""A service's state as JSON, and back. The format is in docs/add-ons/service-rules.md.

A dump needs only backups, and not the user's class, because a snapshot describes its own types.
Start with ``dumping``, which collects the buckets and writes the text. Each value comes from
``showing``, or from ``objects`` if the state is kept as objects.

A load needs the class. ``checking`` compares the JSON with the class's annotations and builds the
values. ``loading`` puts the values into new instances, and writes the seed from which a cluster can
start.
"""
