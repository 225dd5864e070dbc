"""The tests follow the conventions that no linter checks."""

import re

from support import ROOT

# The first repeats another module's cases with TLS. The others have such an import only in a sample or a child process.
MAY_NAME_CASES = {"interop/test_tls.py", "build/test_release_check.py", "library/test_damage.py", "library/test_memory.py"}


def modules_with(pattern):
    modules = [*ROOT.glob("tests/*/*.py"), *ROOT.glob("bindings/python/tests/*.py")]
    return {"/".join(module.parts[-2:]) for module in modules if re.search(pattern, module.read_text(), re.MULTILINE)}


def test_shared_code_is_outside_the_modules_of_cases():
    assert modules_with(r"^(from|import) .*\btest_") == MAY_NAME_CASES


def test_a_sleep_is_written_as_a_sleep():
    assert modules_with(r"threading\.Event\(\)\.wait\([^)]") == set()
