"""Videos with a known audio track, made by the ffmpeg binary. Speech is synthesized by its Flite filter."""

import re
import subprocess
from pathlib import Path

SENTENCES = (
    "The weather is nice today and we are going to the beach",
    "Please bring three apples and a bottle of water",
    "My brother works in a small office near the station",
)
SILENCE = "anullsrc=r=48000:cl=stereo"
MUSIC = (  # a melody over a chord, with a beat
    "aevalsrc='0.2*sin(2*PI*t*330*pow(2,mod(5*floor(3*t),12)/12))*exp(-4*mod(t,1/3))"
    "+0.08*(sin(2*PI*131*t)+sin(2*PI*165*t)+sin(2*PI*196*t))+0.2*random(0)*exp(-40*mod(t,0.5))':s=44100"
)


def speech(*sentences: str, pause_s: float = 0.7) -> str:
    """A filter graph that says these, with a pause after each."""
    said = "".join(f"flite=text='{text}':voice=slt,apad=pad_dur={pause_s}[s{k}];" for k, text in enumerate(sentences))
    return said + "".join(f"[s{k}]" for k in range(len(sentences))) + f"concat=n={len(sentences)}:v=0:a=1,apad"


def video_with(audio: str | None, path: Path, seconds: float = 3.0, options: str = "") -> Path:
    """One small shot whose audio comes from a filter graph; None for no track."""
    inputs = ["-f", "lavfi", "-i", "testsrc2=s=128x72:r=25", *(["-filter_complex", audio] if audio else [])]
    encoding = f"-t {seconds} -c:v libx264 -preset ultrafast -g 25 -pix_fmt yuv420p {options}".split()
    subprocess.run(["ffmpeg", "-nostdin", "-v", "error", "-y", *inputs, *encoding, str(path)], check=True)
    return path


def ffmpeg_loudness(video: bytes) -> float:
    """Integrated loudness in LUFS by the binary's `ebur128`."""
    command = "ffmpeg -hide_banner -i pipe: -vn -af ebur128 -f null -"
    said = subprocess.run(command.split(), input=video, capture_output=True, check=True).stderr.decode(errors="replace")
    return float(re.findall(r"I: +(\S+) LUFS", said)[-1])
