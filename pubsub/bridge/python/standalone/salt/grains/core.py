"""Groups of the grains that Saltern has detected."""

from salt._saltern import options

_HOST_NAMES = {"domain", "fqdn", "host", "localhost"}

_SYSTEM = set(
    """
    biosreleasedate biosvendor biosversion boardname cpu_flags cpu_model cpuarch gpus init kernel
    kernelrelease kernelversion lsb_distrib_codename lsb_distrib_description lsb_distrib_id
    lsb_distrib_release manufacturer mem_total nodename num_cpus num_gpus os os_family osarch
    oscodename osfinger osfullname osmajorrelease osrelease osrelease_info productname ps selinux
    serialnumber swap_total systemd uuid virtual virtual_subtype
    """.split()
)


def hostname():
    """Returns the grains with the names of the host."""
    return _select(_HOST_NAMES)


def os_data():
    """Returns the grains that describe the operating system and the hardware."""
    return _select(_SYSTEM)


def _select(names):
    return {name: value for name, value in options()["grains"].items() if name in names}
