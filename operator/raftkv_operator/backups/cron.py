"""Computes when a schedule is due. Schedules use cron syntax, as Kubernetes CronJobs do."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final
from zoneinfo import ZoneInfo

_MACROS: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}


class CronSchedule:
    """The times that a cron schedule specifies. ``before`` and ``after`` return them in UTC."""

    def __init__(self, schedule: str, time_zone: str = "UTC") -> None:
        """Parses the schedule. Raises ``ValueError`` with a message for the user if it or the time zone is invalid."""
        self._schedule = _MACROS.get(schedule, schedule).replace("?", "*")
        try:
            self._zone = ZoneInfo(time_zone)
        except (LookupError, ValueError, OSError) as error:  # OSError: the name is a directory
            raise ValueError(
                f"timeZone: unknown time zone {time_zone}. Use an IANA name such as Europe/Berlin"
            ) from error
        if len(self._schedule.split()) != 5:
            raise ValueError(
                f"schedule: {schedule!r} must have five fields: minute, hour, day of month, month and day of week"
            )
        from cronsim import CronSim, CronSimError  # imported lazily, because only schedules need it

        try:
            CronSim(self._schedule, datetime(2026, 1, 1, tzinfo=self._zone))
        except CronSimError as error:
            raise ValueError(f"schedule: {schedule!r} is not a valid cron expression: {str(error).lower()}") from error

    def before(self, moment: datetime) -> datetime | None:
        """Returns the latest scheduled time at or before ``moment``, or None if there is none."""
        # A reverse search that starts within a second treats that second as past, so ``moment`` itself can match.
        return self._next(moment.replace(microsecond=1), reverse=True)

    def after(self, moment: datetime) -> datetime | None:
        """Returns the first scheduled time after ``moment``, or None if there is none."""
        return self._next(moment, reverse=False)

    def _next(self, moment: datetime, *, reverse: bool) -> datetime | None:
        from cronsim import CronSim

        # The result is None if no time matches within the decades that the library searches.
        found: datetime | None = next(CronSim(self._schedule, moment.astimezone(self._zone), reverse=reverse), None)
        return None if found is None else found.astimezone(UTC)
