"""A seeded simulation of engines, driven through their public calls by the worst lawful caller.

``world`` runs one seed with the ``options`` that it draws. Each ``host`` drives an engine, with a
``disk`` and the ``network``. The ``admin`` changes the voters. The ``judge`` sees each ``apply`` of
the machine ``ledger``, and each answer. ``loaded`` puts engines through an overload.
In ``mixed``, some starts run the last release. In ``careless``, the user makes a mistake.
In ``diverged``, some voters have a wrong state. In ``busy``, the leader batches its Accepts.
"""
