"""zstd frames (RFC 8878) with a declared size and a checksum. Other threads run while these functions work."""

from compression import zstd

_OPTIONS: dict[int, int] = {zstd.CompressionParameter.compression_level: 1, zstd.CompressionParameter.checksum_flag: 1}


def compress(data: bytes) -> bytes:
    """Return `data` as one frame."""
    return zstd.compress(data, options=_OPTIONS)


def decompress(frame: bytes, max_bytes: int) -> bytes:
    """Return the contents of exactly one frame.

    Raises:
        ValueError: the frame is damaged, or does not declare a size of at most `max_bytes`.
    """
    try:
        size = zstd.get_frame_info(frame).decompressed_size
        if size is None or size > max_bytes:
            raise ValueError(f"it may decompress to more than the limit of {max_bytes} bytes")
        decompressor = zstd.ZstdDecompressor()
        data = decompressor.decompress(frame, size + 1)
    except zstd.ZstdError as error:
        raise ValueError(str(error)) from error
    if not decompressor.eof or decompressor.unused_data:
        raise ValueError("a frame does not have the size that it declares")
    return data
