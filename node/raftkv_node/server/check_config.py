"""``raftkv node --check-config``: reports how each given setting is treated. It writes no file and binds no port."""

from __future__ import annotations

from raftkv_node.config.checks import check_founding
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.flag import Treatment
from raftkv_node.config.loading import Settings
from raftkv_node.server.datadir import wal_dir
from raftkv_node.server.datadir.identity import has_member


def check_config(settings: Settings) -> None:
    """Print one line per setting, without its value. Then raise `ConfigError` for a refused or mistaken setting."""
    bootstrapping = not has_member(settings.unchecked.data_dir)
    wal_dir.resolve(settings, settings.unchecked)
    rows = [(name, finding) for finding in settings.findings(bootstrapping=bootstrapping) for name in finding.names]
    name_width = max((len(name) for name, _ in rows), default=0)
    treatment_width = max((len(finding.treatment) for _, finding in rows), default=0)
    for name, finding in rows:
        print(f"{name:{name_width}}  {finding.treatment:{treatment_width}}  {finding.reason}".rstrip())
    config = settings.checked()
    if bootstrapping:
        check_founding(config)
    for name, finding in rows:
        if finding.treatment is Treatment.MISTAKE:
            raise ConfigError(f"{name}: {finding.reason}")
    print("The configuration is valid.")
