"""An NFSv3 client in user space: the synchronous calls of libnfs 4, which scripts/setup installs."""

import ctypes
import os
from contextlib import contextmanager
from ctypes import byref, c_char, c_char_p, c_uint64, c_void_p


class Url(ctypes.Structure):
    _fields_ = [("server", c_char_p), ("path", c_char_p), ("file", c_char_p)]


class Client:
    def __init__(self, url):
        # Later major versions order the arguments differently.
        self.library = ctypes.CDLL("libnfs.so.13")
        self.library.nfs_init_context.restype = c_void_p
        self.library.nfs_parse_url_dir.restype = ctypes.POINTER(Url)
        self.library.nfs_get_error.restype = c_char_p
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
