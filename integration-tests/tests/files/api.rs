//! The gRPC `Files` service, from Python with generated stubs.

use std::fs;
use std::process::Command;

use testkit::cluster::{Cluster, Programs};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Runs the example as an admin and as a client, then the calls that it does not show.
const SCRIPT: &str = r#"
import argparse, hashlib, os, subprocess, sys
from pathlib import Path
from grpc_tools import protoc
root, address, cluster, holdfast = sys.argv[1:]
include = Path(protoc.__file__).parent / "_proto"
protos = [f"{root}/proto/holdfast/v1/{name}.proto" for name in ("files", "problems", "types")]
assert protoc.main(["protoc", f"-I{root}/proto", f"-I{include}", "--python_out=.", "--grpc_python_out=.", *protos]) == 0
sys.path[:0] = [".", f"{root}/examples"]
import grpc, files as example
from holdfast.v1 import files_pb2 as pb, files_pb2_grpc

data = Path("data").read_bytes()
def run_example(*arguments):
    output = subprocess.check_output([sys.executable, f"{root}/examples/files.py", *arguments], env=dict(os.environ, PYTHONPATH="."))
    assert hashlib.sha256(data).hexdigest() in output.decode(), output
    return output.decode()
def fails(code, call):
    try:
        call()
    except grpc.RpcError as error:
        assert error.code().name == code, error
    else:
        raise AssertionError(f"expected {code}")

socket = f"unix:{os.getcwd()}/n1/admin.sock"
admin = files_pb2_grpc.FilesStub(example.connect(argparse.Namespace(address=socket)))
assert "0644 0 2500000 outside" in run_example(socket, "data", "/outside")
admin.MakeDirectory(pb.MakeDirectoryRequest(path="/home/public", mode=0o777))
admin.Write(iter([pb.WriteFileRequest(path="/home/private", mode=0o600, data=b"secret")]))

tls = {name: Path("bot/bot", file) for name, file in dict(ca="authority.pem", cert="user.pem", key="user.key").items()}
options = [f"--{name}={value}" for name, value in dict(tls, cluster=cluster, credentials="1000:1000").items()]
assert "0644 1000 2500000 copy" in run_example(address, "data", "public/copy", *options)
client = files_pb2_grpc.FilesStub(example.connect(argparse.Namespace(address=address, cluster=cluster, **tls)))
read = lambda path, metadata=(), **range: b"".join(
    chunk.data for chunk in client.Read(pb.ReadFileRequest(path=path, **range), metadata=metadata))
assert read("public/copy", offset=5, length=2_000_000) == data[5:2_000_005]
fails("NOT_FOUND", lambda: read("../outside"))
fails("PERMISSION_DENIED", lambda: read("private", [("holdfast-credentials", "0:0")]))
fails("PERMISSION_DENIED", lambda: read("outside", [("holdfast-export", "all")]))
fails("PERMISSION_DENIED", lambda: client.Write(iter([pb.WriteFileRequest(path="public/copy")])))
fails("PERMISSION_DENIED", lambda: client.Remove(pb.RemoveFileRequest(path="private")))

for number in range(10):
    client.Write(iter([pb.WriteFileRequest(path=f"public/new-{number}", data=b"new")]))
for request in dict(data=b"a long line"), dict(data=b"short"), dict(data=b"ut", offset=3):
    client.Write(iter([pb.WriteFileRequest(path="public/note", **request)]))
assert (read("public/note"), client.Stat(pb.StatFileRequest(path="public/note")).size) == (b"shout", 5)
client.Remove(pb.RemoveFileRequest(path="public/note"))
fails("NOT_FOUND", lambda: read("public/note"))
fails("FAILED_PRECONDITION", lambda: admin.Remove(pb.RemoveFileRequest(path="/home/public")))

def changed_midway(*command):
    yield pb.WriteFileRequest(path="public/late")
    while "late" not in [entry.name for entry in admin.List(pb.ListFilesRequest(path="/home/public"))]:
        pass
    subprocess.run([holdfast, "--socket", "n1/admin.sock", *command], check=True)
    yield pb.WriteFileRequest(data=b"too late")
for command in "export update home --read-only", "user revoke bot":
    subprocess.run([holdfast, "--socket", "n1/admin.sock", "export", "update", "home", "--read-write"], check=True)
    fails("PERMISSION_DENIED", lambda: client.Write(changed_midway(*command.split())))
    assert admin.Stat(pb.StatFileRequest(path="/home/public/late")).size == 0
    admin.Remove(pb.RemoveFileRequest(path="/home/public/late"))
"#;

#[test]
fn python_reads_and_writes_within_its_export() {
    let python = std::env::var_os("HOLDFAST_PYTHON").unwrap_or_else(|| "python3".into());
    if !Command::new(&python).args(["-c", "import grpc_tools"]).output().is_ok_and(|output| output.status.success()) {
        return testkit::skip("needs the Python package grpcio-tools");
    }
    let cluster = Cluster::formed(3).unwrap();
    let cli = cluster.cli(1);
    for command in ["fs mkdir /home", "export create home /home", "export create all /"] {
        cli.ok(command);
    }
    let output = cluster.path("bot");
    cli.ok(&["user", "create", "bot", "--role", "client", "--export", "home", "--output", output.to_str().unwrap()]);
    let mut data = vec![0; 2_500_000];
    testkit::seed().fill(&mut data);
    fs::write(cluster.path("data"), &data).unwrap();

    let status = cli.json("cluster status");
    // The third node is a follower, whose state lags behind its own changes.
    let arguments = [ROOT, status["nodes"][2]["address"].as_str().unwrap(), status["cluster"].as_str().unwrap()];
    let mut command = Command::new(python);
    testkit::cloud::isolate(&mut command).args(["-B", "-c", SCRIPT]).args(arguments).current_dir(cluster.dir());
    let output = command.arg(Programs::find().unwrap().holdfast).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(cli.bytes("fs cat /home/public/copy") == data);
}
