# The recipes of TRex. Everything runs out of .venv; nothing needs activating.

# Otherwise each process that a test starts compiles the project again.
unexport PYTHONDONTWRITEBYTECODE

# list the recipes
default:
    @{{just_executable()}} --justfile {{justfile()}} --list

# make .venv and install the project with its development tools
install:
    test -x .venv/bin/python || python3 -m venv .venv
    .venv/bin/python -m pip install --quiet --disable-pip-version-check --editable '.[dev]'

# five voters, three members, one killed leader: see it work (under a minute)
demo *args:
    .venv/bin/trex demo {{args}}

# the quick tests; or the short tests of a part, such as `voters`; or the paths named
test *args:
    #!/usr/bin/env bash
    set -- {{args}}
    if [[ $# == 0 || ($1 == -* && " $*" != *" tests"*) ]]; then
        exec .venv/bin/python -m pytest -n auto --maxprocesses 4 --dist worksteal --quick "$@"
    fi
    parts=()
    while [[ $1 =~ ^[a-z0-9_/]+$ && -d tests/$1 ]]; do
        parts+=("tests/$1" -m "not slow")
        shift
    done
    exec .venv/bin/python -m pytest -n 4 --dist worksteal "${parts[@]}" "$@"

# the tests that the gate, .ci/run, adds to the quick ones
test-slow *args:
    .venv/bin/python -m pytest -n 4 --dist loadfile --no-loadscope-reorder --rest-of-gate {{args}}

# the tests that every full run adds to the gate: simulations, long stories and stored data
test-stories *args:
    #!/usr/bin/env bash
    set -e -- {{args}}
    stories() { .venv/bin/python -m pytest -n 4 --dist worksteal -m "full and not add_on" "$@"; }
    if (($#)); then
        stories "$@"
    else
        trap 'exit 130' INT
        # These voters fork the test's own process, which is slow once other stories have grown it.
        code=0
        stories tests/voters tests/client tests/add_ons/service/voter || code=$?
        stories --ignore tests/voters --ignore tests/client --ignore tests/add_ons/service/voter
        exit $code
    fi

# the other stories of each add-on that a change since the last release concerns; or of those named, such as `etcd`
test-add-ons *names:
    .venv/bin/python -m tests.tooling.add_ons {{names}}

# all tiers together
test-all *args:
    .venv/bin/python -m pytest -n 4 --dist worksteal {{args}}

# the full run: the gate, then coverage, stories, add-ons, other environments and a fresh clone; or one part; or --since COMMIT
full *part:
    .ci/run --full {{part}}

# what `just full --since COMMIT` adds to the gate; with --list, only say what and why
test-since *args:
    .venv/bin/python -m tests.tooling.since {{args}}

# run all tests, or the paths named, and record the times that decide their tiers
times *args:
    .venv/bin/python -m pytest -n 4 --dist worksteal --record-times {{args}}

# the demo and tests of each library, with the lowest versions that pyproject.toml allows; or the tests named
test-lowest *args:
    .venv/bin/python -m tests.tooling.lowest {{args}}

# start the four programs on the image's Python, with the image's libraries
test-image-python:
    .venv/bin/python -m tests.tooling.pythons programs

# the README's two commands in a fresh clone, without the gate's pins
test-readme:
    .venv/bin/python -m tests.tooling.pythons readme

# what must hold before anything lands (the tests apart)
[parallel]
check: _check-source _check-tests

_check-source:
    .venv/bin/ruff check .
    .venv/bin/ruff format --check .
    .venv/bin/mypy
    .venv/bin/lint-imports --no-cache

# This imports every file of tests once, so the gate's workers find its bytecode.
_check-tests:
    .venv/bin/python -m pytest -q -p no:cacheprovider tests/tooling/test_house.py tests/tooling/test_tiers.py

# lint and types of the packages in sdk/. It needs Node.js 26, Go and gcc
check-sdk:
    .ci/build-sdk
    build/typescript/node_modules/.bin/tsc --project tests/sdk
    ! gofmt -l sdk examples/http tests/sdk | grep .

# make the sources look as `check` wants them
fmt:
    .venv/bin/ruff check --fix-only --quiet .
    .venv/bin/ruff format .

# every branch of trex_core, of the add-ons' core/, and of HTTP/2, is taken by its own tests alone; those that cannot be say why
coverage:
    .venv/bin/coverage run -m pytest -q -p no:cacheprovider tests/core
    .venv/bin/coverage report
    .venv/bin/coverage run --source add_ons/etcd/wire/http2 -m pytest -q -p no:cacheprovider tests/add_ons/etcd/wire/http2/test_rfc.py
    .venv/bin/coverage report

# play seeds of a simulator: NAME [--seed N] [--seeds K]; without a name, list the simulators
simulate *args:
    @.venv/bin/python -m tests.simulate {{args}}

# simulators, model search, fuzzing and attacks: `short` (20 minutes, for a release) or `night`; all parts, or those named
soak form="night" *parts:
    @.venv/bin/python -m tests.tooling.soak {{form}} {{parts}}

# every mutant of the sources, each killed by the test named for it; --only WORD, --since COMMIT
mutants *args:
    .venv/bin/python -m tests.mutants {{args}}

# commits a second and latency of five voters, as JSON lines
bench *args:
    .venv/bin/python benchmarks/commit.py {{args}}

# TRex, etcd and ZooKeeper in turn, side by side: installs the other two from Debian
bench-peers *args:
    .venv/bin/python -m benchmarks.peers {{args}}

# five engines, those of 0.7.0 and PySyncObj in turns: commits a second at three loads
bench-engine *args:
    .venv/bin/python -m benchmarks.engine {{args}}

# the agent's DNS: its cost beside Consul's, and failed requests behind nginx and HAProxy
bench-dns *args:
    .venv/bin/python -m benchmarks.lookups {{args}}

# overload and recovery on slow links, beside the last release and etcd. It needs root
bench-links *args:
    .venv/bin/python -m benchmarks.links {{args}}

# thousands of lease holders through failovers, restarts and breaks, beside the last release. It needs root
bench-crowd *args:
    .venv/bin/python -m benchmarks.crowd {{args}}

# hundreds of real listeners and thousands of lean ones, also behind a firewall. It needs root
bench-fanout *args:
    .venv/bin/python -m benchmarks.fanout {{args}}

# starts and first answers with a full journal, against a new cluster with the same state
bench-aged *args:
    .venv/bin/python -m benchmarks.aged {{args}}

# build wheel and source archive into dist/, install each elsewhere, and run the demo there
dist:
    .venv/bin/python -m tests.tooling.distribution

# write the parts of the manual that are made from the code, and build its site in build/manual/site
docs:
    .venv/bin/python -m tests.tooling.manual.generated
    .venv/bin/python -m tests.tooling.manual.website

# the same, and serve the site on this machine until Ctrl-C
site port="8000": docs
    .venv/bin/python -m http.server --bind 127.0.0.1 --directory build/manual/site {{port}}

# the pictures of README and docs, from recordings and a live cluster (two minutes)
screenshots:
    .venv/bin/python -m tests.dashboard.screenshots

# record the runs of real clusters that the dashboard's tests and pictures are made of
recordings *names:
    .venv/bin/python -m tests.dashboard.record {{names}}
