"""A newer Python opens what an older one wrote."""

import os
import subprocess
import sys
import types
from pathlib import Path

import pytest

from tests.add_ons.service.objects import usual
from tests.helpers.releases import VERSIONS, check_out
from trex_paxos.service.definition.inner_functions import InnerFunctions, source_of

pytestmark = pytest.mark.compatibility

STORED = Path(usual.__file__).with_name("usual-0.3.0.bin")


def test_what_0_3_0_wrote_on_3_11_opens_and_is_written_as_a_new_state_is():
    machine = usual.restored(STORED.read_bytes())
    again = b"".join(machine.snapshot())
    usual.check(machine.instance.held)
    usual.check(usual.restored(again).instance.held)
    assert b"_waiters" in STORED.read_bytes() and b"_cond" not in again


@pytest.mark.full
def test_0_3_0_opens_what_is_written_at_level_7(tmp_path):
    (tmp_path / "state").write_bytes(usual.written())
    old = check_out(VERSIONS["0.3.0"], tmp_path / "old")
    (old / "tests/add_ons").mkdir()
    (old / "tests/add_ons/service").symlink_to("../service")  # where usual.py looks for its helper
    environment = os.environ | {"PYTHONPATH": f"{old}/src{os.pathsep}{old}"}
    check = sys.executable, "-P", usual.__file__, "--check", tmp_path / "state"
    subprocess.run(check, env=environment, check=True)


def functions(*lambdas, source=None):
    text = f"def rules():\n    return [{', '.join(lambdas)}]\n"
    module = types.ModuleType("rules")
    exec(compile(text, "rules.py", "exec", dont_inherit=True), vars(module))
    codes = [each.__code__ for each in module.rules()]
    return InnerFunctions(module, (text if source is None else source).encode()), codes


YES, NO = "lambda x: True", "lambda x: False"


def test_lambdas_with_the_same_checksum_of_bytecode_are_not_mixed_up():
    old, (yes, _) = functions(YES, NO)
    new, (_, moved) = functions(NO, YES)
    assert new.find(*old.names_of(yes)) is moved
    assert functions(NO, "lambda x: None")[0].find(*old.names_of(yes)) is None


def test_a_lambda_of_a_comprehension_that_is_gone_is_not_taken_for_its_neighbour():
    assert functions(YES)[0].find("rules.<locals>.<listcomp>.<lambda>() #0 only", "") is None


def test_the_checksum_of_the_source_is_the_same_in_each_python():
    found = InnerFunctions(usual, source_of(usual))
    checksums = [
        found.names_of(each.__code__)[1][:2] for each in (*usual.rules(1), usual.scaled(1))
    ]
    assert "".join(checksums) == "52bf8a10dac47526127eeb035c285c1a0a0a363638"


def test_a_file_that_was_replaced_after_the_import_is_not_believed():
    swapped = f"def rules():\n    return [{NO}, {YES}]\n"
    found, (yes, _) = functions(YES, NO, source=swapped)
    name, checksum = found.names_of(yes)
    assert not checksum and found.find(name, checksum) is yes


def test_a_name_of_0_3_0_that_two_pythons_give_to_different_lambdas_is_refused():
    found, (head, _) = functions("lambda x: x[:2]", "lambda x: x[:]")
    name_on_3_11 = "rules.<locals>.<lambda>() #f4558b03"
    assert found.names_of(head)[0] == name_on_3_11
    assert found.find(name_on_3_11, "") is None
