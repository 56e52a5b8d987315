"""Captions and lists in other encodings, and numbers and times in other spellings."""

from pathlib import Path
from typing import Any

import pytest

from pipelines.inputs.sources import InputError
from tests.pipelines.job.described import described

CAPTIONS = [
    ("gbk", "高速公路上的汽车，远处是雪山"),
    ("gbk", "高速公路上的汽车"),
    ("cp950", "高速公路上的汽車"),
    ("cp932", "高速道路の車"),
    ("iso2022_jp", "車です"),
    ("cp949", "고속도로 위의 자동차"),
    ("cp1250", "řeka"),
    ("cp1251", "машины на шоссе"),
    ("koi8-r", "машины на шоссе"),
    ("cp1253", "αυτοκίνητα στον δρόμο"),
    ("cp1250", "żółty samochód jedzie drogą"),
    ("cp1252", "une voiture très rapide à l\u2019été"),
    ("cp1252", "Autos auf der Straße"),
    ("cp1252", "a \u201cfast\u201d car \u2013 30 °C"),
    ("utf-16", "高速道路の車"),
    ("utf-16-le", "машины на шоссе"),
    ("utf-16-be", "cars on a road"),
    ("utf-32", "cars 车"),
]


def caption_of(folder: Path, name: str, data: bytes, said: list[str] | None = None, **keys: Any) -> str | None:
    (folder / "a.mp4").touch()
    (folder / name).write_bytes(data)
    (entries,) = described(folder / name if name == "list.csv" else folder, said, **keys).values()
    return entries[0][1] if entries else None


@pytest.mark.parametrize(("encoding", "caption"), CAPTIONS)
@pytest.mark.parametrize(
    ("name", "form"), [("a.txt", "%s"), ("a.json", '{"caption": "%s"}'), ("list.csv", "uri,caption\r\na.mp4,%s\r\n")]
)
def test_the_encoding_is_detected(tmp_path: Path, name: str, form: str, encoding: str, caption: str) -> None:
    assert caption_of(tmp_path, name, (form % caption).encode(encoding)) == caption


@pytest.mark.parametrize(("name", "form"), [("a.txt", "%s"), ("list.csv", "uri,caption\na.mp4,%s\n")])
def test_a_code_page_is_reported_and_can_be_named(tmp_path: Path, name: str, form: str) -> None:
    said: list[str] = []
    caption = "Autos auf der Straße"
    assert caption_of(tmp_path, name, (form % caption).encode("cp850"), said) != caption
    assert "not UTF-8" in said[0]
    for encoding in ("cp850", "utf-8", "utf-16"):
        assert caption_of(tmp_path, name, (form % caption).encode(encoding), encoding="cp850") == caption


@pytest.mark.parametrize("data", [b"a car", b"a car\x1a", "a car".encode("utf-16") + b"\0\0"])
def test_plain_text_and_its_padding_cause_no_warning(tmp_path: Path, data: bytes) -> None:
    said: list[str] = []
    assert caption_of(tmp_path, "a.txt", data, said) == "a car"
    assert said == []


@pytest.mark.parametrize("data", ["车在路上".encode()[:-1], "cars".encode("utf-16-be"), b"\x00\x05\x16\x07" * 9])
def test_a_sidecar_that_is_damaged_or_not_recognized_is_no_caption(tmp_path: Path, data: bytes) -> None:
    assert caption_of(tmp_path, "a.txt", data) is None


@pytest.mark.parametrize(
    ("separator", "cells", "values"),
    [
        (";", ["4,5", "3", "-0,25", "#NV"], [4.5, 3.0, -0.25, None]),
        ("\t", ["4,5", "1,250"], [4.5, 1.25]),
        (",", ['"4,5"', "1.5"], [4.5, 1.5]),
        (";", ["5,123", "6,001"], [5.123, 6.001]),
        (";", ["1.234,5", "1.234", "1,5E+03"], [1234.5, 1234.0, 1500.0]),
        (";", ["1.234", "2.5"], [1.234, 2.5]),
        (";", ["1.234", "2.345"], [1.234, 2.345]),
        (";", ["1\u202f234,5", "1'000", "\u22123"], [1234.5, 1000.0, -3.0]),
        (",", ['"1,234,567"', '"1,234"', "+7"], [1234567, 1234, 7]),
        (",", ['"1,234"', "7"], ["1,234", "7"]),
        (";", ["1,2", "3,4,5"], ["1,2", "3,4,5"]),
    ],
)
def test_a_column_of_numbers_is_read_by_its_own_decimal_mark(
    tmp_path: Path, separator: str, cells: list[str], values: list[Any]
) -> None:
    lines = [f"uri{separator}score", *(f"{number}.mp4{separator}{cell}" for number, cell in enumerate(cells))]
    (tmp_path / "list.csv").write_text("\n".join(lines))
    found = [entries[0][2]["score"] for entries in described(tmp_path / "list.csv").values()]
    assert [(type(each), each) for each in found] == [(type(each), each) for each in values]


def test_other_columns_decide_where_a_column_is_open_and_that_is_said(tmp_path: Path) -> None:
    (tmp_path / "list.csv").write_text("uri;score;views\na.mp4;4,5;12.345\n")
    said: list[str] = []
    assert list(described(tmp_path / "list.csv", said).values()) == [[(None, None, {"score": 4.5, "views": 12345})]]
    assert said == ["in the column views, 12.345 is read as 12345"]


@pytest.mark.parametrize(
    ("header", "cells", "span"),
    [
        ("start;end", "0E+00;4,5E+00", (0.0, 4.5)),
        ("start;end", "5e-1;+2.5", (0.5, 2.5)),
        ("start;end", "0:00:01,5;1.234,5", (1.5, 1234.5)),
        ("start;end", "0 days 00:00:01;0 days 00:00:02.500000", (1.0, 2.5)),
        ("start_frame;end_frame;fps", "500;1.500;12,5", (40.0, 120.0)),
    ],
)
def test_times_in_other_spellings(tmp_path: Path, header: str, cells: str, span: tuple[float, float]) -> None:
    (tmp_path / "list.csv").write_text(f"uri;{header}\na.mp4;{cells}\n")
    assert [entries[0][0] for entries in described(tmp_path / "list.csv").values()] == [span]


def test_the_cell_that_turns_numbers_into_text_is_named(tmp_path: Path) -> None:
    (tmp_path / "list.csv").write_text("uri,score\na.mp4,4.5\nb.mp4,(0.75)\n")
    said: list[str] = []
    described(tmp_path / "list.csv", said)
    assert said == ["the column score is text, because '(0.75)' is not a number"]


def test_milliseconds_that_could_be_two_times_are_refused(tmp_path: Path) -> None:
    (tmp_path / "list.csv").write_text('uri,start_ms,end_ms\na.mp4,0,"2,500"\n')
    with pytest.raises(InputError, match="line 2: '2,500' ms could be two times"):
        described(tmp_path / "list.csv")


@pytest.mark.parametrize(
    ("cells", "values"),
    [
        (["4.5", "inf", "-Infinity", "+INF", "\u221e"], [4.5, None, None, None, None]),
        (["inf", "3"], [None, 3.0]),
        (["\uff11\uff12", "3"], [12, 3]),
        (["1.5", "\uff0d\uff14\uff0e\uff15", "\uff11\uff0c\uff12\uff13\uff14.5"], [1.5, -4.5, 1234.5]),
        (["\uff10\uff10\uff17", "\uff11"], ["\uff10\uff10\uff17", "\uff11"]),
        (["inf", "sup"], ["inf", "sup"]),
    ],
)
def test_infinity_and_full_width_digits_are_numbers(tmp_path: Path, cells: list[str], values: list[object]) -> None:
    (tmp_path / "list.csv").write_text("uri,score\n" + "".join(f"{n}.mp4,{cell}\n" for n, cell in enumerate(cells)))
    found = described(tmp_path / "list.csv")
    scores = [found[f"{tmp_path}/{n}.mp4"][0][2]["score"] for n in range(len(cells))]
    assert list(map(repr, scores)) == list(map(repr, values))
