// The link to a clip says which codecs this browser decodes. The server encodes any other clip as H.264.
// Each is asked for in 8-bit 4:2:0. Stored H.265 has its parameter sets in the stream, so it is hev1, not hvc1.
const TYPES = { h264: "avc1.640028", hevc: "hev1.1.6.L153.B0", vp9: "vp09.00.50.08", av1: "av01.0.12M.08" };
const probe = document.createElement("video");
const codecs = Object.keys(TYPES).filter((name) => probe.canPlayType(`video/mp4; codecs="${TYPES[name]}"`) === "probably");

export const playable = (link) => `${link}&plays=${codecs.join(",")}`;
