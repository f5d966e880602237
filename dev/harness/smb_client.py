"""A client like those of `file_clients`, based on smbprotocol, which shares no code with Samba. `scripts/setup --smb` installs that."""

import uuid
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime

from smbprotocol.connection import Connection
from smbprotocol.create_contexts import SMB2CreateContextRequest, SMB2CreateTimewarpToken
from smbprotocol.exceptions import AccessDenied, SMBException
from smbprotocol.file_info import FileAttributes, FileInformationClass, FileRenameInformation, InfoType
from smbprotocol.ioctl import CtlCode, IOCTLFlags, SMB2IOCTLRequest, SMB2IOCTLResponse
from smbprotocol.open import (
    CreateDisposition,
    CreateOptions,
    ImpersonationLevel,
    InfoAdditionalInformation,
    Open,
    ShareAccess,
    SMB2QueryInfoRequest,
    SMB2QueryInfoResponse,
    SMB2SetInfoRequest,
)
from smbprotocol.open import FilePipePrinterAccessMask as Access
from smbprotocol.security_descriptor import AccessAllowedAce, AclPacket, SDControl, SIDPacket, SMB2CreateSDBuffer
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

from harness.file_clients import EDITED

BUFFER_SIZE = 65536
READ_AND_EXECUTE = 0x001200A9
SHARE_ALL = ShareAccess.FILE_SHARE_READ | ShareAccess.FILE_SHARE_WRITE | ShareAccess.FILE_SHARE_DELETE


def structure(kind, **fields):
    value = kind()
    for name, field in fields.items():
        value[name] = field
    return value


def timewarp(version):
    """Returns the create context with which Windows opens a previous version, such as @GMT-2026.01.31-12.00.00."""
    time = datetime.strptime(version, "@GMT-%Y.%m.%d-%H.%M.%S").replace(tzinfo=UTC)
    token = structure(SMB2CreateTimewarpToken, timestamp=time)
    return structure(SMB2CreateContextRequest, buffer_name=token.NAME, buffer_data=token.pack())


class Smbprotocol:
    """Logs in and connects to the share on first use, so that a refusal counts for the action."""

    def __init__(self, host, share, login, password):
        self.host = host
        self.share = share
        self.credentials = login, password
        self.connection = self.session = self.tree = None

    def connect(self):
        """Starts again after a refusal, because Samba soon closes a connection that has no share."""
        self.close()
        self.connection = Connection(uuid.uuid4(), self.host)
        self.connection.connect()
        self.session = Session(self.connection, *self.credentials, require_encryption=False, auth_protocol="ntlm")
        self.session.connect()
        tree = TreeConnect(self.session, rf"\\{self.host}\{self.share}")
        tree.connect()
        self.tree = tree

    def close(self):
        if self.connection and self.connection.transport:
            self.connection.disconnect(close=False)

    @contextmanager
    def opened(self, path, access, disposition=CreateDisposition.FILE_OPEN, options=0, version=None):
        try:
            if not self.tree:
                self.connect()
            file = Open(self.tree, path.replace("/", "\\"))
            contexts = [timewarp(version)] if version else None
            file.create(ImpersonationLevel.Impersonation, access, 0, SHARE_ALL, disposition, options, contexts)
            try:
                yield file
            finally:
                file.close()
        except (SMBException, ValueError) as error:
            raise (PermissionError if isinstance(error, AccessDenied) else OSError)(str(error)) from error

    def request(self, kind, file, response=None, **fields):
        """Sends a request, and returns the buffer of its response if the type of that is given."""
        message = structure(kind, file_id=file.file_id, **fields)
        header = self.connection.receive(self.connection.send(message, self.session.session_id, self.tree.tree_connect_id))
        if response:
            parsed = response()
            parsed.unpack(header["data"].get_value())
            return parsed["buffer"].get_value()

    @contextmanager
    def held(self, path, is_writing):
        stack = ExitStack()
        file = stack.enter_context(self.opened(path, Access.GENERIC_WRITE if is_writing else Access.GENERIC_READ))

        def use():
            with stack:
                return file.write(EDITED) if is_writing else file.read(0, BUFFER_SIZE)

        yield use
        with suppress(OSError):
            stack.close()

    def set_information(self, path, access, kind, value):
        with self.opened(path, access) as file:
            self.request(SMB2SetInfoRequest, file, info_type=InfoType.SMB2_0_INFO_FILE, file_info_class=kind, buffer=value)

    def mkdir(self, path):
        with self.opened(path, Access.FILE_READ_ATTRIBUTES, CreateDisposition.FILE_CREATE, CreateOptions.FILE_DIRECTORY_FILE):
            pass

    def write(self, path, data):
        with self.opened(path, Access.GENERIC_WRITE, CreateDisposition.FILE_OVERWRITE_IF) as file:
            file.write(data)

    def read(self, path, version=None):
        with self.opened(path, Access.GENERIC_READ, version=version) as file:
            return file.read(0, BUFFER_SIZE) if file.end_of_file else b""

    def rename(self, path, target):
        name = structure(FileRenameInformation, file_name=target.replace("/", "\\"))
        with self.opened(path, Access.DELETE) as file:
            self.request(SMB2SetInfoRequest, file, info_type=name.INFO_TYPE, file_info_class=name.INFO_CLASS, buffer=name)

    def delete(self, path):
        with self.opened(path, Access.DELETE, options=CreateOptions.FILE_DELETE_ON_CLOSE):
            pass

    def publish(self, path):
        dacl = dict(info_type=InfoType.SMB2_0_INFO_SECURITY, additional_information=InfoAdditionalInformation.DACL_SECURITY_INFORMATION)
        everyone, old, new = SIDPacket(), SMB2CreateSDBuffer(), SMB2CreateSDBuffer()
        everyone.from_string("S-1-1-0")
        with self.opened(path, Access.READ_CONTROL | Access.WRITE_DAC) as file:
            old.unpack(self.request(SMB2QueryInfoRequest, file, SMB2QueryInfoResponse, output_buffer_length=BUFFER_SIZE, **dacl))
            entries = [*old.get_dacl()["aces"].get_value(), structure(AccessAllowedAce, mask=READ_AND_EXECUTE, sid=everyone)]
            new["control"].set_flag(SDControl.SELF_RELATIVE)
            new.set_dacl(structure(AclPacket, aces=entries))
            self.request(SMB2SetInfoRequest, file, buffer=new, **dacl)

    def versions(self):
        """Returns the names of the share's previous versions, oldest first."""
        fields = dict(ctl_code=CtlCode.FSCTL_SRV_ENUMERATE_SNAPSHOTS, flags=IOCTLFlags.SMB2_0_IOCTL_IS_FSCTL)
        with self.opened("", Access.GENERIC_READ) as root:
            array = self.request(SMB2IOCTLRequest, root, SMB2IOCTLResponse, max_output_response=BUFFER_SIZE, **fields)
        # Three 32-bit counts precede the names.
        return sorted(filter(None, array[12:].decode("utf-16-le").split("\0")))

    def list(self, path, version=None):
        """Returns the names in a small directory, each with whether it is a directory."""
        with self.opened(path, Access.GENERIC_READ, options=CreateOptions.FILE_DIRECTORY_FILE, version=version) as directory:
            entries = directory.query_directory("*", FileInformationClass.FILE_DIRECTORY_INFORMATION)
        kinds = {
            entry["file_name"].get_value().decode("utf-16-le"): entry["file_attributes"].has_flag(FileAttributes.FILE_ATTRIBUTE_DIRECTORY)
            for entry in entries
        }
        return {name: is_directory for name, is_directory in kinds.items() if name not in (".", "..")}

    def restore(self, path, version):
        """Copies a folder back from a previous version, as File Explorer does."""
        entries = self.list(path, version)
        self.mkdir(path)
        for name, is_directory in entries.items():
            if is_directory:
                self.restore(f"{path}/{name}", version)
            else:
                self.write(f"{path}/{name}", self.read(f"{path}/{name}", version))
