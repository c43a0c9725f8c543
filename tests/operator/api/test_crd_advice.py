"""Each message of the CRDs that gives advice has a case, which ``tests/deployment/e2e/test_crd_advice.py`` follows."""

import re

import yaml

from tests.support.operator.advice import ADVICE
from tests.support.operator.omissions import REFUSAL
from tests.support.operator.schema import ROOT, _nodes

_IMPERATIVE = re.compile(r"[.:;] (set|add|remove|change|list|write|use) ", re.IGNORECASE)


def test_every_message_that_gives_advice_has_a_case():
    crds = [crd for path in (ROOT / "deploy").glob("crd*.yaml") for crd in yaml.safe_load_all(path.read_text())]
    nodes = [node for crd in crds for _, node in _nodes(crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"])]
    messages = {rule["message"] for node in nodes for rule in node.get("x-kubernetes-validations", ())}
    advising = {message for message in messages if _IMPERATIVE.search(message) and REFUSAL not in message}
    assert [message for message in advising if not any(case.words in message for case in ADVICE)] == []
