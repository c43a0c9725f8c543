"""The status of a cluster that a cutover or a promotion has fenced."""

import pytest
from raftkv_node.remote.fence import moved_fence

from tests.support.operator.world import settled


@pytest.mark.parametrize("fence", [moved_fence(), moved_fence((1 << 64) - 1, 3)])
@pytest.mark.parametrize("others", [set(), {("NOSPACE", 0)}])
def test_a_fenced_source_reports_that_it_has_moved_and_never_advises_to_disarm(fence, others):
    world = settled(3)
    world.alarms = {("CORRUPT", fence), *others}
    loop = world.operator()
    for _ in range(4):
        world.step(loop)
    assert world.status["message"].startswith("This cluster has moved")
    assert {world.condition(kind)["reason"] for kind in ("Available", "Stalled", "Degraded")} == {"Moved"}
    assert not any(text in str(world.status) for text in ("disarm", "different data", "kubectl raftkv replace"))
