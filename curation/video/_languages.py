"""Containers name a language by ISO 639-2, in two variants, or by ISO 639-1 with a region."""

_CODES = """af:afr am:amh ar:ara az:aze be:bel bg:bul bn:ben bo:bod:tib bs:bos ca:cat cs:ces:cze cy:cym:wel da:dan
    de:deu:ger el:ell:gre en:eng es:spa et:est eu:eus:baq fa:fas:per fi:fin fr:fra:fre ga:gle gl:glg gu:guj ha:hau
    he:heb:iw hi:hin hr:hrv hu:hun hy:hye:arm id:ind is:isl:ice it:ita ja:jpn ka:kat:geo kk:kaz km:khm kn:kan ko:kor
    lo:lao lt:lit lv:lav mi:mri:mao mk:mkd:mac ml:mal mn:mon mr:mar ms:msa:may mt:mlt my:mya:bur ne:nep nl:nld:dut
    no:nor:nb:nob:nn:nno pa:pan pl:pol ps:pus pt:por ro:ron:rum ru:rus si:sin sk:slk:slo sl:slv so:som sq:sqi:alb
    sr:srp sv:swe sw:swa ta:tam te:tel th:tha tl:tgl:fil tr:tur uk:ukr ur:urd uz:uzb vi:vie yo:yor zh:zho:chi zu:zul"""
_SHORTEST = {code: codes[:2] for codes in _CODES.split() for code in codes.split(":")}


def has_language(tag: str, wanted: str) -> bool:
    """Whether a track's tag names this language. Regions are ignored, and a transport stream's tag may list several."""
    return _language(wanted) in map(_language, tag.split(","))


def _language(code: str) -> str:
    code = code.strip().lower().replace("_", "-").partition("-")[0]
    return _SHORTEST.get(code, code)
