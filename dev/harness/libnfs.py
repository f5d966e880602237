"""An NFSv3 client in user space: the synchronous calls of libnfs 4, which scripts/setup installs."""

import ctypes
import os
from contextlib import contextmanager
from ctypes import byref, c_char, c_char_p, c_uint32, c_uint64, c_void_p

NF3DIR = 2


class Url(ctypes.Structure):
    _fields_ = [("server", c_char_p), ("path", c_char_p), ("file", c_char_p)]


class Entry(ctypes.Structure):
    """The start of `struct nfsdirent`."""

    _fields_ = [("next", c_void_p), ("name", c_char_p), ("inode", c_uint64), ("type", c_uint32), ("mode", c_uint32), ("size", c_uint64)]


class Client:
    def __init__(self, url):
        # Later major versions order the arguments differently.
        self.library = ctypes.CDLL("libnfs.so.13")
        self.library.nfs_init_context.restype = c_void_p
        self.library.nfs_parse_url_dir.restype = ctypes.POINTER(Url)
        self.library.nfs_get_error.restype = c_char_p
        self.library.nfs_readdir.restype = ctypes.POINTER(Entry)
        self.context = c_void_p(self.library.nfs_init_context())
        parsed = self.library.nfs_parse_url_dir(self.context, url.encode()).contents
        self.call("nfs_mount", parsed.server, parsed.path)

    def close(self):
        self.library.nfs_destroy_context(self.context)

    def call(self, function, *arguments):
        result = getattr(self.library, function)(self.context, *arguments)
        if result < 0:
            raise OSError(-result, f"{function}: {self.library.nfs_get_error(self.context)}")
        return result

    @contextmanager
    def handle(self, function, *arguments):
        """Closing a file commits its writes."""
        file = c_void_p()
        self.call(function, *arguments, byref(file))
        yield file
        self.call("nfs_close", file)

    def create(self, path):
        return self.handle("nfs_creat", path.encode(), 0o644)

    def open(self, path):
        return self.handle("nfs_open", path.encode(), os.O_RDONLY)

    def write(self, file, data):
        if self.call("nfs_write", file, c_uint64(len(data)), data) != len(data):
            raise OSError("nfs_write: a short write")

    def read_into(self, file, buffer):
        return self.call("nfs_read", file, c_uint64(len(buffer)), byref(c_char.from_buffer(buffer)))

    def commit(self, file):
        self.call("nfs_fsync", file)

    def mkdir(self, path):
        self.call("nfs_mkdir", path.encode())

    def rmdir(self, path):
        self.call("nfs_rmdir", path.encode())

    def delete(self, path):
        self.call("nfs_unlink", path.encode())

    def list(self, path):
        """Returns the size of each file, and None for each directory, by name."""
        directory = c_void_p()
        self.call("nfs_opendir", path.encode(), byref(directory))
        sizes = {}
        while pointer := self.library.nfs_readdir(self.context, directory):
            entry = pointer.contents
            if entry.name not in (b".", b".."):
                sizes[entry.name.decode()] = None if entry.type == NF3DIR else entry.size
        self.library.nfs_closedir(self.context, directory)
        return sizes
