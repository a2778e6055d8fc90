"""The commands of the manual, as a reader types them."""
