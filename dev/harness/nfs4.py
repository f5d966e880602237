"""An NFSv4.1 client (RFC 8881) with the methods of `libnfs.Client`, for kernels that have none. It does not recover from failures.

Like Linux's client, it remembers the handles of directories, and asks for attributes when it opens, writes or closes a file.
"""

import os
import socket
import struct
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from enum import IntEnum
from urllib.parse import urlparse

PORT = 2049
SLOTS = 16
TRANSFER_BYTES = 1 << 20
DIRECTORY_BYTES = 32 << 10
LAST_FRAGMENT = 1 << 31
NF4DIR = 2
SHARE_READ = 1
SHARE_WRITE = 2
WANT_NO_DELEGATION = 0x400
UNSTABLE = 0


class Op(IntEnum):
    CLOSE = 4
    COMMIT = 5
    CREATE = 6
    GETATTR = 9
    GETFH = 10
    LOOKUP = 15
    OPEN = 18
    PUTFH = 22
    PUTROOTFH = 24
    READ = 25
    READDIR = 26
    REMOVE = 28
    WRITE = 38
    EXCHANGE_ID = 42
    CREATE_SESSION = 43
    DESTROY_SESSION = 44
    SEQUENCE = 53
    DESTROY_CLIENTID = 57
    RECLAIM_COMPLETE = 58


def words(*values):
    return struct.pack(f">{len(values)}I", *values)


def opaque(data):
    return b"".join([words(len(data)), data, bytes(-len(data) % 4)])


def mode_attribute(mode):
    return words(2, 0, 1 << 1) + opaque(words(mode))


# What follows the XID: a call of COMPOUND with root's AUTH_SYS credentials, an empty tag, and the minor version.
CALL_HEADER = words(0, 2, 100003, 4, 1) + words(1) + opaque(words(0, 0, 0, 0, 0)) + words(0, 0) + words(0, 1)
# Type, change, size and file ID; mode, links, owner, group and modification time.
ATTRIBUTES = words(2, 1 << 1 | 1 << 3 | 1 << 4 | 1 << 20, 1 << 1 | 1 << 3 | 1 << 4 | 1 << 5 | 1 << 21)
GETATTR = words(Op.GETATTR) + ATTRIBUTES
GETFH = words(Op.GETFH)


class Decoder:
    def __init__(self, data):
        self.data = memoryview(data)
        self.position = 0

    def take(self, length):
        self.position += length
        return self.data[self.position - length : self.position]

    def word(self):
        return int.from_bytes(self.take(4))

    def opaque(self):
        length = self.word()
        return self.take(length + -length % 4)[:length]

    def result(self, operation):
        """Advances to the results of the next operation."""
        if self.take(8) != words(operation, 0):
            raise OSError(f"the reply lacks the results of {operation.name}")
        return self

    def skip_bitmap(self):
        self.take(4 * self.word())

    def handle(self):
        return bytes(self.result(Op.GETFH).opaque())

    def size(self):
        """Reads ATTRIBUTES. Returns None for a directory."""
        self.skip_bitmap()
        kind, _change, size = struct.unpack_from(">IQQ", self.opaque())
        return None if kind == NF4DIR else size


def connect_from_reserved_port(host):
    for port in range(1023, 511, -1):
        with suppress(OSError):
            return socket.create_connection((host, PORT), source_address=("", port))
    raise OSError(f"cannot connect to {host} from a reserved port")


class Session:
    """A client ID with one session on one connection."""

    def __init__(self, host):
        self.socket = connect_from_reserved_port(host)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.xid = 0
        self.sequences = [0] * SLOTS
        owner = os.urandom(8) + opaque(os.urandom(8).hex().encode())
        reply = self.call_alone(Op.EXCHANGE_ID, owner + words(0, 0, 0))
        self.client_id = bytes(reply.take(8))
        channel = words(0, TRANSFER_BYTES + 4096, TRANSFER_BYTES + 4096, 2048, 8, SLOTS, 0)
        reply = self.call_alone(Op.CREATE_SESSION, self.client_id + words(reply.word(), 0) + channel * 2 + words(0, 1, 0))
        self.id = bytes(reply.take(16))
        self.call_all([[words(Op.RECLAIM_COMPLETE, False)]])

    def close(self):
        with self.socket, self.reader:
            self.call_alone(Op.DESTROY_SESSION, self.id)
            self.call_alone(Op.DESTROY_CLIENTID, self.client_id)

    def send(self, operations):
        self.xid += 1
        parts = [words(self.xid), CALL_HEADER, words(len(operations)), *operations]
        self.socket.sendall(b"".join([words(LAST_FRAGMENT | sum(map(len, parts))), *parts]))
        return self.xid

    def read_record(self):
        (mark,) = struct.unpack(">I", self.reader.read(4))
        fragment = self.reader.read(mark & ~LAST_FRAGMENT)
        return fragment if mark & LAST_FRAGMENT else fragment + self.read_record()

    def receive(self):
        """Returns the XID and the results of the next reply."""
        reply = Decoder(self.read_record())
        xid = reply.word()
        if reply.take(20) != words(1, 0, 0, 0, 0):
            raise OSError("the server has rejected a call")
        if status := reply.word():
            raise OSError(f"NFSv4 error {status}")
        _tag = reply.opaque()
        _count = reply.word()
        return xid, reply

    def call_alone(self, operation, arguments):
        self.send([words(operation) + arguments])
        return self.receive()[1].result(operation)

    def call_all(self, compounds):
        """Sends up to SLOTS lists of operations at once, and returns their results in the same order."""
        xids = []
        for slot, operations in enumerate(compounds):
            self.sequences[slot] += 1
            xids.append(self.send([words(Op.SEQUENCE) + self.id + words(self.sequences[slot], slot, SLOTS - 1, False), *operations]))
        replies = dict(self.receive() for _ in xids)
        for reply in replies.values():
            reply.result(Op.SEQUENCE).take(36)
        return [replies[xid] for xid in xids]


@dataclass
class File:
    handle: bytes
    state_id: bytes
    size: int
    offset: int = 0
    # Those of the writes that are not yet committed.
    verifiers: set = field(default_factory=set)


class Client:
    def __init__(self, url):
        parsed = urlparse(url)
        self.session = Session(parsed.hostname)
        (reply,) = self.session.call_all([[words(Op.PUTROOTFH), words(Op.LOOKUP) + opaque(parsed.path[1:].encode()), GETFH]])
        self.directories = {"": reply.result(Op.PUTROOTFH).result(Op.LOOKUP).handle()}

    def close(self):
        self.session.close()

    def call_all(self, handle, operation, all_arguments, *following):
        compounds = ([words(Op.PUTFH) + opaque(handle), words(operation) + arguments, *following] for arguments in all_arguments)
        return [reply.result(Op.PUTFH).result(operation) for reply in self.session.call_all(compounds)]

    def call(self, handle, operation, arguments, *following):
        return self.call_all(handle, operation, [arguments], *following)[0]

    def split(self, path):
        """Returns the handle of the parent, and the encoded name."""
        parent, _, name = path.rpartition("/")
        return self.directory(parent), opaque(name.encode())

    def directory(self, path):
        if path not in self.directories:
            parent, name = self.split(path)
            self.directories[path] = self.call(parent, Op.LOOKUP, name, GETFH, GETATTR).handle()
        return self.directories[path]

    @contextmanager
    def opened(self, path, access, how):
        """Closing a file commits its writes."""
        claim_null = 0
        delegate_none_ext = 3
        parent, name = self.split(path)
        arguments = words(0, access | WANT_NO_DELEGATION, 0) + self.session.client_id + opaque(b"owner") + how + words(claim_null) + name
        reply = self.call(parent, Op.OPEN, arguments, GETFH, GETATTR)
        state_id = bytes(reply.take(16))
        _change_and_flags = reply.take(24)
        reply.skip_bitmap()
        if reply.word() == delegate_none_ext:
            _reason = reply.word()
        file = File(reply.handle(), state_id, reply.result(Op.GETATTR).size())
        yield file
        self.commit(file)
        self.call(file.handle, Op.CLOSE, words(0) + state_id, GETATTR)

    def create(self, path):
        unchecked = 0
        return self.opened(path, SHARE_WRITE, words(True, unchecked) + mode_attribute(0o644))

    def open(self, path):
        return self.opened(path, SHARE_READ, words(False))

    def write(self, file, data):
        pieces = {file.offset + start: memoryview(data)[start : start + TRANSFER_BYTES] for start in range(0, len(data), TRANSFER_BYTES)}
        calls = (file.state_id + struct.pack(">QI", offset, UNSTABLE) + opaque(piece) for offset, piece in pieces.items())
        for piece, reply in zip(pieces.values(), self.call_all(file.handle, Op.WRITE, calls, GETATTR)):
            if reply.word() != len(piece):
                raise OSError("a short write")
            if reply.word() == UNSTABLE:
                file.verifiers.add(bytes(reply.take(8)))
        file.offset += len(data)

    def read_into(self, file, buffer):
        length = min(len(buffer), file.size - file.offset)
        counts = {start: min(TRANSFER_BYTES, length - start) for start in range(0, length, TRANSFER_BYTES)}
        calls = (file.state_id + struct.pack(">QI", file.offset + start, count) for start, count in counts.items())
        for (start, count), reply in zip(counts.items(), self.call_all(file.handle, Op.READ, calls)):
            _is_end = reply.word()
            # This fails after a short read.
            memoryview(buffer)[start : start + count] = reply.opaque()
        file.offset += length
        return length

    def commit(self, file):
        if file.verifiers and file.verifiers != {bytes(self.call(file.handle, Op.COMMIT, struct.pack(">QI", 0, 0)).take(8))}:
            raise OSError("the server has lost unstable writes")
        file.verifiers.clear()

    def mkdir(self, path):
        parent, name = self.split(path)
        reply = self.call(parent, Op.CREATE, words(NF4DIR) + name + mode_attribute(0o755), GETFH, GETATTR)
        _change = reply.take(20)
        reply.skip_bitmap()
        self.directories[path] = reply.handle()

    def rmdir(self, path):
        self.delete(path)
        self.directories.pop(path, None)

    def delete(self, path):
        parent, name = self.split(path)
        self.call(parent, Op.REMOVE, name)

    def list(self, path):
        """Returns the size of each file, and None for each directory, by name."""
        sizes = {}
        cookie = verifier = bytes(8)
        while True:
            reply = self.call(self.directory(path), Op.READDIR, cookie + verifier + words(DIRECTORY_BYTES, DIRECTORY_BYTES) + ATTRIBUTES)
            verifier = bytes(reply.take(8))
            while reply.word():
                cookie = bytes(reply.take(8))
                name = bytes(reply.opaque()).decode()
                sizes[name] = reply.size()
            if reply.word():
                return sizes
