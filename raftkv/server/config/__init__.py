"""Settings of a member: flags, environment variables and the configuration file, checked before anything starts."""

from raftkv.server.config.settings import Config, ConfigError, StartError

__all__ = ["Config", "ConfigError", "StartError"]
