"""Minimal Debian systems, for tests that need a machine or an image of their own. Needs root and debootstrap."""

import os
import shutil
from pathlib import Path

from harness.cluster import run
from harness.workload import log


def base_system(release=None):
    """Returns a cached minimal system from the mirror that apt uses. `release` is a code name, by default this machine's."""
    own = run(["sh", "-c", ". /etc/os-release && printf %s $VERSION_CODENAME"])
    release = release or own
    cache = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "holdfast"
    base = Path(os.environ.get("HOLDFAST_CACHE", cache)) / f"debian-{release}"
    if not base.exists():
        mirror = run(["apt-get", "indextargets", "--format", "$(REPO_URI)", f"Release: {own}", "Origin: Debian"])
        log(f"installing Debian into {base}")
        partial = base.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        run(["debootstrap", "--variant=minbase", "--include=systemd,systemd-sysv,dbus", release, partial, mirror.split()[0]])
        partial.rename(base)
    return base
