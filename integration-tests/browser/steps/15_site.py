"""The fixture of the later steps: the site `vault`, its passphrase and its recovery kit."""


def run(b):
    b.passphrase, b.kit = "correct horse battery staple", b.tmp / "vault.kit"
    passphrase_file, bucket = b.tmp / "passphrase", b.tmp / "vault"
    passphrase_file.write_text(b.passphrase)
    passphrase_file.chmod(0o600)
    bucket.mkdir()
    b.cli("site", "add", "vault", f"file://{bucket}", "--passphrase-file", passphrase_file)
    b.cli("repo", "kit", "vault", "--passphrase-file", passphrase_file, "--output", b.kit)
