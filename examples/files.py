#!/usr/bin/env python3
"""Copies a local file into Holdfast through the gRPC `Files` service, reads it back, and lists its directory.

Generate the stubs first, as described in docs/api.md.
"""

import argparse
import hashlib
import posixpath
from pathlib import Path

import grpc
from holdfast.v1 import files_pb2, files_pb2_grpc


def connect(arguments):
    if arguments.address.startswith("unix:"):
        return grpc.insecure_channel(arguments.address, [("grpc.default_authority", "localhost")])
    credentials = grpc.ssl_channel_credentials(*(path.read_bytes() for path in (arguments.ca, arguments.key, arguments.cert)))
    # Node certificates name the cluster, not the host.
    return grpc.secure_channel(arguments.address, credentials, [("grpc.ssl_target_name_override", f"{arguments.cluster}.holdfast")])


def write_requests(source, path):
    yield files_pb2.WriteFileRequest(path=path)
    with source.open("rb") as file:
        while chunk := file.read(1 << 20):
            yield files_pb2.WriteFileRequest(data=chunk)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address", help="HOST:PORT, or unix:PATH for a node's admin socket")
    parser.add_argument("source", type=Path)
    parser.add_argument("path", help="the destination, relative to the export")
    for option in "--ca", "--cert", "--key":
        parser.add_argument(option, type=Path)
    parser.add_argument("--cluster", help="the cluster's ID")
    parser.add_argument("--export")
    parser.add_argument("--credentials", metavar="UID:GID")
    arguments = parser.parse_args()
    metadata = [(f"holdfast-{key}", value) for key in ("export", "credentials") if (value := getattr(arguments, key))]

    with connect(arguments) as channel:
        files = files_pb2_grpc.FilesStub(channel)
        written = files.Write(write_requests(arguments.source, arguments.path), metadata=metadata)
        print(f"wrote {written.size} bytes")

        digest = hashlib.sha256()
        for response in files.Read(files_pb2.ReadFileRequest(path=arguments.path), metadata=metadata):
            digest.update(response.data)
        print(f"read back sha256 {digest.hexdigest()}")

        for entry in files.List(files_pb2.ListFilesRequest(path=posixpath.dirname(arguments.path)), metadata=metadata):
            print(f"{entry.attributes.mode:04o} {entry.attributes.uid} {entry.attributes.size} {entry.name}")


if __name__ == "__main__":
    main()
