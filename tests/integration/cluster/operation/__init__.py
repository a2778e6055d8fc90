"""The commands and pages that operators' scripts use."""
