"""Separate hosts on one Linux machine, for tests of clusters. They need root, so such tests are marked `long`.

Each host has its own network, host name, process ids, `/tmp`, `/dev/shm`, `/srv` and `HOME`, and an environment without
the test's variables. All of them see `Hosts.shared`, under the same path as the test, and the rest of this machine's
files. The network has no route out.

    with Hosts(tmp_path) as hosts:
        head, worker = hosts.add("head"), hosts.add("worker", TMPDIR="/srv/full")
        head.start_head(cpus=2)
        worker.join(head, cpus=2)
        head.run("clipmill", "curate", hosts.shared / "videos", "-o", "/srv/out", "--address", "auto")
        Dataset(head.file("/srv/out"))
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from tests.object_store import is_spinning
from tests.pipelines.service.service_rig import QUICK_TO_NOTICE

PROJECT = Path(__file__).parents[2]
HOME = "/srv/home"
TOKEN = f"{HOME}/.ray/auth_token"
STORE = {"AWS_ENDPOINT_URL": "http://head:8333", "AWS_DEFAULT_REGION": "us-east-1"}
KEYS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
_LOOPBACK = ("127.", "[::1]", "[::ffff:127.")
_OWN_FOLDERS = ("/srv", "/tmp")
_ENVIRONMENT = {name: value for name, value in QUICK_TO_NOTICE.items() if name != "RAY_AUTH_MODE"} | {
    "HOME": HOME,
    "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    "PYTHONPATH": str(PROJECT),
    "PYTHONUNBUFFERED": "1",
    "LANG": "C.UTF-8",
    "HF_HUB_OFFLINE": "1",
    "AWS_EC2_METADATA_DISABLED": "true",
}
# The first process of a host. It ends when its input closes, so no host outlives a test that is killed.
_BOOT = """
hostname "$1"; shift
mount --bind ../hosts /etc/hosts
mount -t tmpfs none /dev/shm
for kept; do mkdir -p ".$kept"; mount --no-canonicalize --bind "$kept" ".$kept"; done
for own in srv tmp; do mount --no-canonicalize --rbind $own /$own; done
echo up; cat; exit
"""


def wait_until(
    condition: Callable[[], object], seconds: float, explain: Callable[[], str], every_s: float = 0.05
) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, explain()
        time.sleep(every_s)


class Command:
    """A command that was started on a host."""

    def __init__(self, process: subprocess.Popen, log: Path) -> None:
        self._process, self._log = process, log

    @property
    def output(self) -> str:
        """What it has printed so far, on both streams."""
        return self._log.read_text(errors="replace")

    def poll(self) -> int | None:
        return self._process.poll()

    def wait(self, seconds: float = 600) -> int:
        wait_until(lambda: self.poll() is not None, seconds, lambda: f"still running:\n{self.output}")
        return self._process.returncode

    def wait_for(self, text: str, times: int = 1, seconds: float = 240) -> None:
        """Wait until it has printed the text so many times."""
        wait_until(lambda: self.output.count(text) >= times or self.poll() is not None, seconds, lambda: self.output)
        assert self.output.count(text) >= times, self.output

    def send_signal(self, number: int) -> None:
        [command] = psutil.Process(self._process.pid).children()  # nsenter passes no signal on
        command.send_signal(number)


class Host:
    """One host; `Hosts.add` makes it. Changes to `environment` apply to the commands that start afterwards."""

    def __init__(self, hosts: Hosts, name: str, number: int, environment: dict[str, str]) -> None:
        self.name, self.address = name, f"10.77.0.{number}"
        self.environment = _ENVIRONMENT | environment
        self._hosts, self._number, self._folder = hosts, number, hosts.folder / name
        self._commands: list[Command] = []
        self.file(HOME).mkdir(parents=True)
        self.file("/tmp").mkdir()
        self.file("/tmp").chmod(0o1777)
        self._boot()

    def file(self, path: str) -> Path:
        """Where the test finds a path below this host's `/srv` or `/tmp`."""
        assert path.startswith(_OWN_FOLDERS), path
        return self._folder / path.lstrip("/")

    def start(self, *words: object, **environment: str) -> Command:
        """Start a command in the host's `HOME`."""
        enter = ["nsenter", f"--target={self._pid}", "--mount", "--uts", "--ipc", "--net", "--pid", "env", "-C", HOME]
        log = self._folder / f"{len(self._commands)}.log"
        with log.open("wb") as file:
            process = subprocess.Popen(
                [*enter, *map(str, words)],
                env=self.environment | environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file,
            )  # fmt: skip
        self._commands.append(Command(process, log))
        return self._commands[-1]

    def run(self, *words: object, code: int = 0, **environment: str) -> str:
        """Run a command, check its exit code, and return what it printed."""
        command = self.start(*words, **environment)
        assert command.wait() == code, command.output
        return command.output

    def start_head(self, cpus: int, gpus: int = 0) -> Command:
        """Start `clipmill cluster --allow-join`, and wait until Ray is up."""
        command = self.start("clipmill", "cluster", "--allow-join", "--cpus", cpus, "--gpus", gpus)
        command.wait_for("clipmill cluster --join")
        return command

    def start_store(self) -> None:
        """Start the S3 server that `STORE` names."""
        weed = shutil.which("weed", path=f"{sys.prefix}/seaweedfs/bin") or "weed"
        options = ["-s3", "-dir=/srv", f"-ip={self.address}", "-master.telemetry=false", "-master.peers=none"]
        options += ["-volume.max=100", "-volume.minFreeSpace=0", "-volume.port=8088"]
        while True:
            server = self.start(weed, "server", *options)
            server.wait_for("Start Seaweed S3 API Server")
            if not is_spinning(server.output):
                return
            server.send_signal(signal.SIGKILL)
            server.wait()

    def copy(self, source: object, target: object) -> None:
        """Copy a folder to or from the bucket s3://data."""
        code = "import s3fs, sys; fs = s3fs.S3FileSystem(); fs.exists('data') or fs.mkdir('data'); "
        code += f"fs.{'get' if str(source).startswith('s3:') else 'put'}(*sys.argv[1:], recursive=True)"
        self.run("python", "-c", code, f"{source}/", target)

    def join(self, head: Host, cpus: int, gpus: int = 0) -> Command:
        """Copy the head's token, start `clipmill cluster --join`, and wait until this host has joined."""
        self.file(TOKEN).parent.mkdir(exist_ok=True)
        shutil.copy(head.file(TOKEN), self.file(TOKEN))
        command = self.start("clipmill", "cluster", "--join", f"{head.name}:6379", "--cpus", cpus, "--gpus", gpus)
        command.wait_for("Joined")
        return command

    def processes(self, title: str = "") -> list[psutil.Process]:
        """The host's processes whose command line contains the title."""
        own, found = os.readlink(f"/proc/{self._pid}/ns/pid"), []
        for pid in psutil.pids():  # process_iter caches processes, and a long test sees their ids reused
            with suppress(psutil.Error, OSError):
                process = psutil.Process(pid)
                if os.readlink(f"/proc/{process.pid}/ns/pid") == own and title in " ".join(process.cmdline()):
                    found.append(process)
        return found

    def open_ports(self, until: Callable[[], object]) -> set[str]:
        """Watch the listening sockets for so long, and return the lines of `ss` about those beyond loopback."""
        found: set[str] = set()

        def look() -> object:
            command = ["nsenter", f"--target={self._pid}", "--net", "ss", "-ltunpH"]
            lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
            found.update(line for line in lines if not line.split()[4].startswith(_LOOPBACK))
            return until()

        wait_until(look, 600, lambda: self._commands[-1].output, 0.2)
        return found

    def link(self, up: bool) -> None:
        """Plug the cable in, or pull it out."""
        _ip(self._hosts.switch.pid, f"link set port{self._number} {'up' if up else 'down'}")

    def reboot(self) -> None:
        """Cut the power, so that no connection is closed, and boot again. Files stay; processes and mounts do not."""
        _ip(self._hosts.switch.pid, f"link delete port{self._number}")
        self.halt()
        self._boot()

    def halt(self) -> None:
        """Kill all processes of the host."""
        self._first.communicate()
        for command in self._commands:
            command.wait()

    def _boot(self) -> None:
        needed = {self._hosts.shared, PROJECT, Path(sys.prefix), Path(sys.base_prefix)}
        hidden = sorted(path for path in needed if any(path.is_relative_to(own) for own in _OWN_FOLDERS))
        spaces = ["--mount", "--uts", "--ipc", "--net", "--pid", "--fork", "--mount-proc"]
        self._first = _unshare(*spaces, "bash", "-ec", _BOOT, "-", self.name, *hidden, cwd=self._folder)
        self._pid = psutil.Process(self._first.pid).children()[0].pid
        port, mac = f"port{self._number}", f"02:00:00:00:00:{self._number:02x}"  # the same after a reboot, for ARP
        cable = f"link add {port} type veth peer name eth0 address {mac} netns {self._pid}"
        _ip(self._hosts.switch.pid, cable, f"link set {port} master switch up")
        _ip(self._pid, f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up")


class Hosts:
    """A network of hosts, as a context manager."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder.resolve() / "hosts"
        self.shared = self.folder / "shared"
        self._hosts: list[Host] = []

    def __enter__(self) -> Hosts:
        self.shared.mkdir(parents=True)
        (self.folder / "hosts").write_text("127.0.0.1 localhost\n")
        self.switch = _unshare("--net", "sh", "-c", "echo up; cat")
        _ip(self.switch.pid, "link add switch up type bridge")
        return self

    def __exit__(self, *_: object) -> None:
        for host in self._hosts:
            host.halt()
        self.switch.communicate()

    def add(self, name: str, **environment: str) -> Host:
        """Boot another host, which the others know by its name."""
        host = Host(self, name, len(self._hosts) + 1, environment)
        self._hosts.append(host)
        with (self.folder / "hosts").open("a") as names:
            names.write(f"{host.address} {name}\n")
        return host


def _unshare(*words: object, cwd: Path | None = None) -> subprocess.Popen:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    process = subprocess.Popen(["unshare", *map(str, words)], cwd=cwd, text=True, **pipes)
    if (said := process.stdout.readline()) != "up\n":
        process.communicate()
        pytest.fail(f"{said.strip()}: test hosts need root (in a container: --privileged), e.g. sudo make test-long")
    return process


def _ip(pid: int, *commands: str) -> None:
    """Run `ip` in the network of a process."""
    enter = ["nsenter", f"--target={pid}", "--net", "ip", "-batch", "-"]
    done = subprocess.run(enter, input="\n".join(commands), capture_output=True, text=True)
    assert done.returncode == 0, f"{done.stderr} (deploy/system-packages.sh installs ip)"
