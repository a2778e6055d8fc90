"""Settings of a member: flags, environment variables and the configuration file, checked before anything starts.

- `settings`: `Config`, which defines each setting once, and the checks between settings.
- `flag_types`: parsers for the values.
- `flags`: reads the three sources into a `Config`.
- `config_file`: turns the configuration file into the text of each setting.
- `generated`: tells a generated configuration file from the operator's own.
- `etcd_flags`: the flags of etcd that are renamed, ignored or refused.
- `tls_settings`: the checks between the TLS settings.
- `tls`: turns them into rules for connections, and checks their files.
- `shared_ca`: detects that the peer port accepts the certificates of clients.
- `memory`: turns the memory limit into a budget.
- `help`: the output of --help and --version.
"""

from raftkv.server.config.settings import Config, ConfigError, StartError

__all__ = ["Config", "ConfigError", "StartError"]
