"""Downloads and builds the projects in tests/clients, into target/clients."""

import fcntl
import hashlib
import sys
import time
from collections import namedtuple

from . import TARGET, TESTS
from .processes import Server
from .waiting import in_parallel

SOURCES = TESTS / "clients"
BUILD = TARGET / "clients"
CC = ["cc", "-std=c23", "-O2"]
QUICK_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
MAVEN = [
    "mvn",
    "--batch-mode",
    "--no-transfer-progress",
    f"-Dmaven.repo.local={BUILD}/maven",
    # Some of Spring's POMs name other repositories, but the default one has every artifact.
    "--ignore-transitive-repositories",
    # One repository needs no filter, and Maven warns if a mirror lacks the filter's file.
    "-Daether.remoteRepositoryFilter.prefixes=false",
]
PROFILES = {"java-4": ["-Pv4"], "java-47": ["-Pv4.7"]}
BUILD_ENVIRONMENT = {
    "JDK_JAVA_OPTIONS": " ".join(QUICK_JVM),
    "GOMODCACHE": BUILD / "go/modules",
    "GOCACHE": BUILD / "go/cache",
    # Debug information and cgo only lengthen the build.
    "GOFLAGS": "-modcacherw -buildvcs=false -gcflags=all=-dwarf=false -ldflags=-w",
    "CGO_ENABLED": 0,
}
# The commands start in `folder`.
Project = namedtuple("Project", "folder commands")


def maven(name):
    """Returns the command of Maven for a project."""
    return [*MAVEN, f"-Dsuite={name}", *PROFILES.get(name, [])]


def maven_project(folder, name, *options):
    # Selecting a tag that no test has runs nothing, but fetches the test runner.
    goals = ["test", "-Dgroups=no-test", "dependency:copy-dependencies"]
    libraries = BUILD / name / "lib"
    build = [*maven(name), *goals, f"-DoutputDirectory={libraries}", *options]
    return Project(folder, [["rm", "-rf", libraries], build])


def python(name):
    """Returns the interpreter that has the packages of a project."""
    return BUILD / name / "bin/python"


def python_project(name):
    install = [
        python(name),
        *"-m pip install --disable-pip-version-check -r requirements.txt".split(),
    ]
    return Project(name, [[sys.executable, "-m", "venv", "--clear", BUILD / name], install])


def npm_project(name):
    install = ["npm", "ci", "--no-audit", "--prefix", BUILD / name]
    return Project(name, [["cp", "-r", ".", BUILD / name], install])


def go_build(output, *options):
    return ["go", "build", "-o", f"{BUILD}/{output}", *options]


GO_PROGRAMS = ["./secure", "./slow", "./traffic"]
PROJECTS = {
    "java-5": maven_project("java", "java-5"),
    "java-4": maven_project("java", "java-4"),
    "java-47": maven_project("java", "java-47"),
    "spring": maven_project("spring", "spring", "-Dmaven.test.skip", "-DincludeScope=runtime"),
    "grpc-java": maven_project("grpc-java", "grpc-java", "-DincludeScope=runtime"),
    "rocketmq": maven_project("rocketmq", "rocketmq", "-DincludeScope=runtime"),
    "rocketmq-4.9.1": maven_project("rocketmq-4", "rocketmq-4.9.1", "-Drocketmq.version=4.9.1"),
    "rocketmq-4.9.7": maven_project("rocketmq-4", "rocketmq-4.9.7", "-Drocketmq.version=4.9.7"),
    "cpp": python_project("cpp"),
    "grpc-python": python_project("grpc-python"),
    "node": npm_project("node"),
    "grpc-node": npm_project("grpc-node"),
    "go": Project(
        "go",
        [["go", "test", "-c", "-vet=off", "-o", BUILD / "go/test"], go_build("go/", *GO_PROGRAMS)],
    ),
    # TLS needs an untagged commit instead of the release.
    "go-tls": Project(
        "go", [go_build("go-tls/", "-modfile=untagged.mod", "-tags=untagged", *GO_PROGRAMS)]
    ),
    "grpc-go": Project("grpc-go", [go_build("grpc-go")]),
    "grpc-go-512": Project(
        "grpc-go", [go_build("grpc-go-512", "-modfile=v5.1.2.mod", "-tags=simple")]
    ),
    "grpc-rust": Project(
        "grpc-rust", [["cargo", "build", "--locked", "--target-dir", BUILD / "grpc-rust"]]
    ),
}
# These clients differ from a project only in their settings.
VARIANTS = {"grpc-go-options": "grpc-go", "grpc-go-plain": "grpc-go"}


def prepare(*names):
    """Builds the projects whose files or commands have changed since their last build."""
    projects = {VARIANTS.get(name, name) for name in names}
    assert projects <= set(PROJECTS), f"name only some of {', '.join(PROJECTS | VARIANTS)}"
    BUILD.mkdir(parents=True, exist_ok=True)
    in_parallel(build, projects)


def fingerprint(project):
    digest = hashlib.sha256(repr(project).encode())
    for file in [SOURCES / "pom.xml", *sorted((SOURCES / project.folder).rglob("*"))]:
        if file.is_file() and file.suffix != ".pyc":
            digest.update(file.read_bytes())
    return digest.hexdigest()


def build(name):
    project = PROJECTS[name]
    stamp = BUILD / f"{name}.built"
    tool = str(project.commands[-1][0]).rpartition("/")[2]
    # Maven processes must not download into the same repository concurrently. Concurrent Go builds
    # would each compile the standard library and the client.
    with open(BUILD / f"{tool}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        current = fingerprint(project)
        if stamp.exists() and stamp.read_text() == current:
            return
        stamp.unlink(missing_ok=True)
        begun = time.monotonic()
        for command in project.commands:
            Server(
                command, BUILD / f"{name}.log", BUILD_ENVIRONMENT, cwd=SOURCES / project.folder
            ).start().wait()
        stamp.write_text(current)
        print(f"built {name} in {time.monotonic() - begun:.0f} s")


def client_environment(out):
    """Returns the variables with which the clients find their packages, and write into `out`."""
    return {
        "NODE_PATH": f"{BUILD}/node/node_modules:{BUILD}/grpc-node/node_modules",
        "rocketmq.client.localOffsetStoreDir": out / "go",
        "ROCKETMQ_HOME": out,
        "CLIENT_HOME": out,
    }


def class_path(name):
    return f"{BUILD / name}/classes:{BUILD / name}/lib/*"


def java(name, home, *options, jvm=(*QUICK_JVM, "-Xmx256m")):
    """Returns the command of a JVM with the classes of a project, up to the main class."""
    common = ["-XX:-UsePerfData", f"-Duser.home={home}", "-cp", class_path(name)]
    return ["java", *jvm, f"@{SOURCES}/jvm.options", *options, *common]
