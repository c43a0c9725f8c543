"""The distribution is whole: one install gives the Python packages and the native engine."""

import raftkv_node._engine as engine
import raftkv_operator
import raftkv_playground


def test_the_native_engine_has_the_same_version_as_the_python_package() -> None:
    from importlib.metadata import version

    assert engine.__version__ == version("raftkv")


def test_the_member_operator_and_playground_packages_can_be_imported() -> None:
    assert raftkv_operator.__name__ == "raftkv_operator"
    assert raftkv_playground.__name__ == "raftkv_playground"
