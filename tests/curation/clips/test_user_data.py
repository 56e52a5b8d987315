"""Filler replaces the user data in H.264 and HEVC, and what decoders need stays."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from curation.clips.mp4 import has_display_transform, without_user_data
from curation.video.bitstream import nal_units
from tests.pipelines.export.cropping import footage

HEADERS = {"h264": b"\x06", "hevc": b"\x4e\x01"}
FILLER, RECOVERY_POINT, HDR10 = 3, 6, 137
PAYLOADS = st.lists(st.sampled_from([b"\0", b"\0", b"\1", b"\3", b"\xff", b"x" * 84]), max_size=20).map(b"".join)


def sei(codec: str, messages: dict[int, bytes]) -> bytes:
    def number(value: int) -> bytes:
        return b"\xff" * (value // 255) + bytes([value % 255])

    body = b"".join(number(kind) + number(len(payload)) + payload for kind, payload in messages.items())
    return HEADERS[codec] + nal_units._escaped(body + b"\x80")


@given(st.sampled_from(list(HEADERS)), st.dictionaries(st.sampled_from([4, 5, 85, 245, 1, 6, 137]), PAYLOADS))
def test_a_unit_keeps_its_length_and_only_the_messages_for_decoders(codec, messages):
    before = sei(codec, messages)
    after = nal_units.without_user_data(codec, before)
    assert len(after) == len(before)
    assert nal_units.split(nal_units.join([after], None), None) == [after.rstrip(b"\0")]  # no start code in it
    left = nal_units.sei_messages(codec, [after])
    assert set(left.pop(FILLER, b"")) <= {0xFF}
    assert left == {kind: payload for kind, payload in messages.items() if kind in (1, RECOVERY_POINT, HDR10)}


@pytest.mark.parametrize("options", ["", "-c:v libx265 -x265-params log-level=none"])
def test_the_encoders_own_version_stays(options):
    clip = footage("null", options)
    assert b"x264 - core" in clip or b"x265 (build" in clip
    assert without_user_data(clip) == clip


def test_a_damaged_clip_raises_nothing():
    clip = footage("null", "-movflags faststart")
    for end in range(0, 3000, 7):
        assert len(without_user_data(clip[:end])) == end
        assert not has_display_transform(clip[:end])
