"""Converts the values of the metrics in `table.py` into Prometheus metric families. Runs on a worker thread."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector as PrometheusCollector

from raftkv_node.server.metrics.table import DEFINITIONS, Definition
from raftkv_node.util.histogram import Histogram

Series = Mapping[tuple[str, ...], float | Histogram]
"""The values of a metric with labels, keyed by label values."""
Values = dict[str, float | Histogram | Series]
"""The current values, by metric name. A metric without an entry is not exported."""

_PROCESS = ProcessCollector(registry=None)
_PROCESS_ALIASES = {"process_open_fds": "os_fd_used", "process_max_fds": "os_fd_limit"}


def render(values: Values) -> bytes:
    """Returns `values` and the metrics of the process in the Prometheus text format."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Collector(values))
    return generate_latest(registry)


class _Collector(PrometheusCollector):
    def __init__(self, values: Values) -> None:
        self._values = values

    def collect(self) -> Iterator[Metric]:
        values, process = dict(self._values), list(_PROCESS.collect())
        for family in process:
            if alias := _PROCESS_ALIASES.get(family.name):
                values[alias] = family.samples[0].value
        for definition in DEFINITIONS:
            value = values.get(definition.name)
            if value is not None:
                yield _family(definition, value if isinstance(value, Mapping) else {(): value})
        yield from process


def _family(definition: Definition, series: Series) -> Metric:
    if definition.kind == "histogram":
        histograms = HistogramMetricFamily(definition.name, definition.help, labels=definition.labels)
        for labels, value in series.items():
            assert isinstance(value, Histogram), definition.name
            histograms.add_metric(labels, value.buckets(), value.total)
        return histograms
    family_type = CounterMetricFamily if definition.kind == "counter" else GaugeMetricFamily
    family = family_type(definition.name, definition.help, labels=definition.labels)
    for labels, value in series.items():
        assert not isinstance(value, Histogram), definition.name
        family.add_metric(labels, value)
    return family
