"""macOS as far as Linux can emulate it, and Windows under Wine.

With the type checks for each system, these tests take the place of the missing machines. They emulate `F_FULLFSYNC`: a
write must not be acknowledged before it, or after it has failed. They find a missing call, but not a wrong belief about
another kernel, and for macOS they do not cover the C code of grpcio and uvloop. Wine cannot show durability on NTFS,
virus scanners, access lists or a real console.
"""
