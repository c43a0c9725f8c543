"""A virtual machine whose power can be cut: QEMU, an emulated NVDIMM, and a disk that loses unflushed writes.

Only software emulation is used, because KVM hangs on nested hosts. The NVDIMM is a shared file. The guest's stores
reach it immediately, as a persistence domain guarantees, and they survive when QEMU is killed. The ACPI tables declare
that domain as `mem-ctrl`. A second memory range (`memmap=`) is persistent memory without such a guarantee.

Commands reach the guest through a shared directory. Guest ports are forwarded from the host's loopback address.
"""

from __future__ import annotations

import shutil
import signal
import subprocess
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from tests.faults.dax.kernel import Kernel

BOOT_SECONDS = 180.0
"""Timeout for a boot and for each command, long enough for emulation on a busy machine."""
_NVDIMM_LABEL_BYTES = 16 << 20
_KERNEL_OPTIONS = "console=ttyS0 quiet loglevel=4 panic=-1 mitigations=off nokaslr"
_CHECKOUT = Path(__file__).parents[3]
"""The checkout in the host's file system, from which the guest runs the code."""
_POLL_SECONDS = 0.05


class GuestFailed(Exception):
    """The guest did not boot or did not respond. The message includes the end of its console output."""


@dataclass(frozen=True, slots=True)
class Answer:
    code: int
    text: str


@dataclass
class Machine:
    """A virtual machine that can be booted repeatedly.

    `nvdimm` is the file that backs its persistent memory. `disk` is the NBD server's socket. `ports` maps host ports to
    guest ports.
    """

    kernel: Kernel
    folder: Path
    nvdimm: Path
    disk: Path
    ports: Mapping[int, int]
    emulated_pmem_bytes: int = 0
    boots: int = 0
    process: subprocess.Popen[bytes] | None = None
    _command: int = field(default=0)

    @property
    def share(self) -> Path:
        """The directory shared with the guest in this boot."""
        return self.folder / f"boot-{self.boots:02d}"

    def _arguments(self) -> list[str]:
        forwards = "".join(f",hostfwd=tcp:127.0.0.1:{host}-:{guest}" for host, guest in self.ports.items())
        memmap = f" memmap={self.emulated_pmem_bytes >> 20}M!512M" if self.emulated_pmem_bytes else ""
        size = self.nvdimm.stat().st_size
        return [
            *("qemu-system-x86_64", "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot"),
            *("-accel", "tcg,thread=multi,tb-size=512", "-cpu", "max", "-smp", "2"),
            *("-machine", "q35,nvdimm=on,nvdimm-persistence=mem-ctrl", "-m", "1G,slots=2,maxmem=4G"),
            *("-kernel", str(self.kernel.image), "-initrd", str(self.kernel.initial)),
            *("-append", f"{_KERNEL_OPTIONS} raftkv.checkout={_CHECKOUT}{memmap}"),
            *("-serial", f"file:{self.share / 'console'}"),
            *("-object", f"memory-backend-file,id=pmem,share=on,mem-path={self.nvdimm},size={size}"),
            *("-device", f"nvdimm,id=nvdimm0,memdev=pmem,label-size={_NVDIMM_LABEL_BYTES}"),
            *("-drive", f"if=none,id=disk,format=raw,cache=writeback,file=nbd+unix:///?socket={self.disk}"),
            *("-device", "virtio-blk-pci,drive=disk,serial=raftkv"),
            *("-fsdev", "local,id=root,path=/,security_model=none,readonly=on,multidevs=remap"),
            *("-device", "virtio-9p-pci,fsdev=root,mount_tag=root"),
            *("-fsdev", f"local,id=share,path={self.share},security_model=none"),
            *("-device", "virtio-9p-pci,fsdev=share,mount_tag=share"),
            *("-netdev", f"user,id=net,restrict=on{forwards}", "-device", "virtio-net-pci,netdev=net,romfile="),
            *("-device", "virtio-rng-pci"),
        ]

    def boot(self) -> float:
        """Starts the machine and waits until it runs commands. Returns the boot time in seconds."""
        assert self.process is None, "it runs already"
        began = time.monotonic()
        self.boots += 1
        self._command = 0
        self.share.mkdir(parents=True)
        agent = (Path(__file__).parent / "guest_agent.sh").read_bytes()
        (self.share / "agent.sh").write_bytes(agent)
        with (self.share / "qemu").open("wb") as log:
            self.process = subprocess.Popen(self._arguments(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.run("true")
        return time.monotonic() - began

    def run(self, script: str, seconds: float = BOOT_SECONDS) -> Answer:
        """Runs a shell script in the guest.

        Raises:
            GuestFailed: QEMU has exited, or the script timed out.
        """
        assert self.process is not None
        self._command += 1
        name = self.share / str(self._command)
        part = name.with_suffix(".part")
        part.write_text(script + "\n")
        part.rename(name.with_suffix(".sh"))
        deadline = time.monotonic() + seconds
        while not (code := name.with_suffix(".rc")).exists():
            if self.process.poll() is not None:
                raise GuestFailed(f"the machine has ended ({self.process.returncode}):\n{self.output_tail()}")
            if time.monotonic() > deadline:
                raise GuestFailed(f"no answer within {seconds:.0f} s to: {script}\n{self.output_tail()}")
            time.sleep(_POLL_SECONDS)
        return Answer(int(code.read_text()), name.with_suffix(".out").read_text(errors="replace"))

    def check_output(self, script: str, seconds: float = BOOT_SECONDS) -> str:
        """Runs a script that must succeed, and returns its output."""
        answer = self.run(script, seconds)
        if answer.code != 0:
            raise GuestFailed(f"exit code {answer.code} from: {script}\n{answer.text}\n{self.output_tail()}")
        return answer.text

    def output_tail(self) -> str:
        """Returns the end of QEMU's output and of the guest's console."""
        found = [self.share / name for name in ("qemu", "console")]
        return "\n".join(path.read_text(errors="replace")[-2000:] for path in found if path.exists())

    def copy_nvdimm(self, copy: Path) -> None:
        """Copies the persistent memory while the machine is paused, as a hypervisor's snapshot does."""
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)
        try:
            shutil.copyfile(self.nvdimm, copy)
        finally:
            self.process.send_signal(signal.SIGCONT)

    def cut(self) -> None:
        """Simulates a power failure by killing QEMU."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def power_off(self) -> None:
        """Unmounts the file systems and shuts the machine down cleanly."""
        assert self.process is not None
        self.check_output("busybox sync; busybox umount /run/disk /run/pmem")
        part = self.share / "off.part"
        part.write_text("busybox poweroff -f\n")
        part.rename(self.share / f"{self._command + 1}.sh")
        self.process.wait(BOOT_SECONDS)
        self.process = None
