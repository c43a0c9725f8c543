"""Worker threads for work that must not block the event loop: cold reads, old log entries, hashes and /metrics.

Jobs are plain functions. A job queues its result for the event loop, or passes it to the engine, which accepts calls
from any thread. The event loop is then woken. A job's exception is queued for the event loop, which decides whether the
node can continue.

Long CPU-bound jobs, such as password hashing, run on a separate thread that starts with the first such job. That thread
gets half the CPU share of a normal one. A lower share would not be enough, because clients wait for their login. At a
ninth, a login takes seconds on a busy host, and Patroni demotes its primary after five.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from queue import Full, SimpleQueue
from threading import Event, Lock, Thread

from raftkv_node.util.threads import NICE, daemon, lower_priority, run_or_report, side_job

MAX_QUEUED_JOBS = 10_000
"""Maximum number of queued jobs. Submitting another one raises ``queue.Full``."""
MAX_QUEUED_LONG_JOBS = 100
"""Maximum number of queued long jobs, which amounts to several seconds of work."""

LONG_JOB_NICE = 3
"""Nice value of the thread for long jobs. It gives the thread half the CPU share of a normal one."""

Job = Callable[[], None]
Queue = SimpleQueue[Job | None]


class ShuttingDown(Exception):
    """Raised in a long-running job to stop it when the process shuts down."""


class _SharedQueue:
    """A FIFO queue of jobs that wakes the thread that became idle last.

    The allocator keeps free memory for each thread. If the threads took turns, consecutive large reads would fault in
    and retain that memory once per thread.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._jobs: deque[Job | None] = deque()
        self._idle: list[Queue] = []

    def qsize(self) -> int:
        return len(self._jobs)

    def put(self, job: Job | None) -> None:
        with self._lock:
            if self._idle:
                self._idle.pop().put(job)
            else:
                self._jobs.append(job)

    def get(self) -> Job | None:
        inbox: Queue = SimpleQueue()
        with self._lock:
            if self._jobs:
                return self._jobs.popleft()
            self._idle.append(inbox)
        return inbox.get()


class Workers:
    """A thread pool with bounded queues."""

    def __init__(self, threads: int, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._queue = _SharedQueue()
        self._long_queue: Queue = SimpleQueue()
        self._long_thread: Thread | None = None
        self._dedicated: list[Thread] = []
        self._private: dict[Thread, Queue] = {}
        self._shutting_down = Event()
        self.failures: deque[Exception] = deque()
        """Unexpected exceptions that jobs have raised, for the event loop to handle."""
        self.done: deque[Callable[[], None]] = deque()
        """Callbacks that jobs have queued to run on the event loop thread."""
        self._threads = [side_job(f"worker-{number}", partial(self._run, self._queue)) for number in range(threads)]
        for thread in self._threads:
            thread.start()

    def submit(self, job: Job) -> None:
        """Queues a job. Raises ``queue.Full`` at the limit."""
        if self._queue.qsize() >= MAX_QUEUED_JOBS:
            raise Full
        self._queue.put(job)

    def submit_long(self, job: Job) -> None:
        """Queues a long CPU-bound job. Must be called on the event loop thread.

        Raises ``queue.Full`` at the limit, or if no thread can be started.
        """
        if self._long_queue.qsize() >= MAX_QUEUED_LONG_JOBS:
            raise Full
        if self._long_thread is None:
            thread = side_job("worker-long", self._run_long)
            try:
                thread.start()
            except RuntimeError as error:
                raise Full from error
            self._long_thread = thread
        self._long_queue.put(job)

    def run_dedicated(self, job: Job, nice: int = NICE) -> None:
        """Runs a job that may take minutes on its own thread. The job must call `pause` often.

        Raises `RuntimeError` if no thread can be started.
        """

        def run() -> None:
            lower_priority(nice)
            run_or_report(job, self.failures.append)
            self._wake()

        thread = daemon("worker-apart", run)
        thread.start()
        self._dedicated = [other for other in self._dedicated if other.is_alive()] + [thread]

    def start_private(self) -> Callable[[Job | None], None]:
        """Starts a thread for jobs that wait for another process, and would otherwise occupy a shared worker.

        Returns the function that queues a job for it. Queueing None stops the thread after the earlier jobs. Raises
        `RuntimeError` if no thread can be started.
        """
        queue: Queue = SimpleQueue()
        thread = side_job("worker-private", partial(self._run, queue))
        thread.start()
        self._private = {other: jobs for other, jobs in self._private.items() if other.is_alive()} | {thread: queue}
        return queue.put

    def pause(self, seconds: float) -> None:
        """Pauses a `run_dedicated` job for `seconds`. Raises `ShuttingDown` if the process is shutting down."""
        if self._shutting_down.wait(seconds):
            raise ShuttingDown

    def _run_long(self) -> None:
        lower_priority(LONG_JOB_NICE)
        self._run(self._long_queue)

    def _run(self, queue: Queue | _SharedQueue) -> None:
        while (job := queue.get()) is not None:
            run_or_report(job, self.failures.append)
            self._wake()

    def close(self, timeout_seconds: float = 5.0) -> None:
        """Stops the worker threads after their queued jobs, and interrupts `run_dedicated` jobs. Long jobs are not
        awaited."""
        self._shutting_down.set()
        for _ in self._threads:
            self._queue.put(None)
        for queue in self._private.values():
            queue.put(None)
        for thread in (*self._threads, *self._dedicated, *self._private):
            thread.join(timeout_seconds)
