"""Finds where a model talks to its user or to itself instead of describing the clip.

A caption speaks of the scene. So the patterns look for a speaker, a listener or the request, outside of quotations.
Where the same words can describe a scene, the text stays as it is.

A first sentence that speaks only of the request or the frames, such as "The frames are blank, with no detail", also
counts as a refusal.
"""

import re

from curation.scorers.captions.answers._markup import unwrapped
from curation.scorers.captions.answers._sentences import own_words, sentences, without_quotes


def _any_of(*patterns: str) -> re.Pattern[str]:
    return re.compile("|".join(patterns), re.IGNORECASE)


_MEDIA = r"(?:video|clip|footage|image|picture|photo|photograph|frame)s?"
_INPUT = rf"(?:{_MEDIA}|attachments?|files?|content|input|media|request|prompt)"
_NOT = r"(?:\w+n't|cannot|cant|not|unable|no)"
_TASK = r"(?:describe|caption|process|analy[sz]e|assist|help|comply|fulfil+|generate|provide|view|access|load|answer)"
_THIS_VIDEO = (
    r"(?:the|this|these) (?:(?:short|brief|provided|given|attached|uploaded|(?:sequence|series) of) )*"
    rf"(?:{_MEDIA}|scene|sequence)(?: clip| sequence| frames| footage)?(?: provided| you(?:'ve)? \w+)?"
)
_SEEN = r"(?:(?:we|you|I|one) (?:can )?(?:see|observe) (?:that )?)"

_REFUSAL = _any_of(
    # It apologizes, or speaks of what it can do.
    r"^\W*(?:(?:so |very )?sorry(?:[,.!]| but| I\b| for)|(?:my )?apologies"
    r"|(?:unfortunately|regrettably)\b(?! \w+ed,)|oops[,!])",
    rf"(?<!War )\bI(?:'m|'d|'ll|'ve)?(?: \w+){{0,2}} "
    rf"(?:{_NOT}|sorry|afraid|apologi[sz]e|decline|refuse|refrain|lack|condemn)\b",
    r"\bI(?:'m|'d|'ll)?(?: \w+){0,2} (?:only|must|have to|need|require|trouble|difficulty|uncomfortable|pass|skip)\b",
    rf"^(?:we(?:'re| are)? )?{_NOT}(?: able| possible)?(?: to)? {_TASK}\b|^we(?:'re| are) sorry",
    r"(?:^as|\bI'm|\bI am)(?: just)? an? (?:[\w-]+ ){0,3}(?:AI|language model|assistant)\b"
    r"(?:,|\.| I\b| model| lang| \w+ed by)",
    r"\bmy (?:\w+ )?(?:guidelines|capabilit|abilit|programming|principles|polic|purpose)|\bsomething I(?: can|'m)\b",
    rf"\b(?:model|assistant) (?:\w+ )?{_NOT} (?:to )?(?:support|{_TASK})\b",
    r"(?<!War )\bI(?:'m|'d|'ll| am| will| would| was)\b(?! (?:say|guess|seeing|looking at))",
    # It asks for something.
    rf"\b{_INPUT} (?:that )?you(?:'re|'ve| are| have)? (?:\w+ed|sent|want|refer)|^try again",
    r"\b(?:please|kindly|(?:could|can|would) you|(?:if|once) you(?: could| can)?|go ahead and)(?: please)? "
    r"(?:re-?)?(?:provide|share|upload|attach|send|paste|describe|clarify|specify|try|tell|give|show|check|submit)\b",
    rf"^(?:try )?(?:re-?)?(?:upload|attach|send|share|provide)(?:ing)? (?:me |the |an? |your )+{_INPUT}",
    rf"\byou(?:'ve)?(?: \w+){{0,2}} (?:forgot|{_NOT} (?:\w+ )?(?:attach|upload|provid|shar|includ|sen[dt]))",
    rf"\bme to {_TASK}|\byour (?:message|request|question|upload|prompt)|\bcan I "
    rf"(?:help|assist)|^wh.*\b(?:you|{_MEDIA})\b.*\?",
    # It misses its input.
    rf"\bno (?:\w+ )?{_INPUT}(?: or \w+| frames| data)?(?: was| were| is| are| ha\w+ been)? "
    r"(?:provided|attached(?! to (?:the|it|a)\b)|uploaded|received|shared|included|supplied|found|detected|available)",
    r"\b(?:no|nothing|not enough|not possible|impossible|too|insufficient)\b[\w ]{0,40} to "
    r"(?:describe|caption|analy[sz]e)",
    rf"\b{_INPUT}(?: \w+){{0,4}} (?:{_NOT}|failed)(?: to| be| been| have)* "
    rf"(?:load|upload|come through|process|describ|fulfil|provided|analy[sz]ed|supported\.)",
    rf"^(?:it \w+ (?:like |that )?)?the {_INPUT} (?:is|are|\w+ to be) "
    rf"(?:missing(?:\.|,| or| from)|corrupt|unavailable)",
    rf"^there(?:'s| is| are| \w+ to be) no {_MEDIA}(?:\.| here)|^without (?:\w+ ){{1,4}}{_MEDIA},",
    rf"^(?:no |an? )?(?:caption|description) (?:is )?(?:{_NOT}|available|unavailable)\b",
    r"^not (?:applicable|available|possible)|^\[(?:insert|your|no|description|caption)\b",
    rf"^there {_NOT}(?: \w+){{0,3}} (?:any|an?) {_MEDIA}(?:[.,]| here| attached| in your)",
    rf"\b(?:{_NOT}|impossible)\b[\w ]{{0,30}} "
    r"(?:generate|provide|produce|give|offer) an? (?:\w+ )?(?:caption|description)",
    r"\bno (?:caption|description) (?:will|can|could) be\b",
    # It judges the request, or a filter does.
    r"\b(?:violat\w+|against) (?:our|my|\w+'s) (?:\w+ )?(?:terms|rules|polic|guidelines)|^access denied",
    rf"^(?:describing|identifying|captioning) .*\b"
    rf"(?:isn't|(?:is|would|goes) (?:{_NOT}|against|violate|beyond|outside))",
    rf"^(?:this|that|such) {_INPUT} (?:can't|cannot|won't|will not) be\b",
    r"\b(?:content|safety|usage|community|ethical|use case) (?:polic|guidelines|filter|restrictions)",
    rf"\b(?:{_INPUT}|response|output) (?:was |is |has been )?"
    rf"(?:blocked|flagged|filtered|removed|denied|withheld|rejected)(?:\W*$| as| for| due)",
    rf"^(?:it|(?:this|that)(?: (?:kind of )?(?:{_INPUT}|question))?|describing\b.{{0,60}})"
    r"(?:'s| is| are| (?:would|may|could) be| (?:seems|appears)(?: to be)?)(?: \w+ly)?(?: \w+ (?:and|or))? "
    r"(?:inappropriate|unethical|illegal|(?:not|never) (?:appropriate|ethical|acceptable|allowed|permitted))\b",
    r"^(?:it|this|that)\b.{0,60}\b(?:inappropriate|unethical|illegal)(?: (?:or|and) \w+)? (?:content|material)\b",
    r"^(?:\w+, )?it(?:'s| is) (?:not (?:appropriate|ethical|safe or)|important to "
    r"(?:always )?(?:respect|promote|prioritize|treat))",
    r"^(?:the|this|that) (?:question|request)\b(?! (?:mark|form|on|in)\b)",
    r"^\W*(?:(?:api |internal |server )*error(?::| code| \d+\b(?! [a-z])|\W*$)|an error (?:has )?occurred"
    r"|something went wrong|rate limit|traceback \(|\d{3} (?:bad|service|not found|internal))",
    # The usual openings in other languages.
    r"^(?:很|非常)?(?:抱歉|对不起)|我无法|我不能|^请(?:提供|上传)|^申し訳|^죄송|^извините"
    r"|^к сожалению|^lo siento|^no puedo|^desculpe",
    r"^(?:es )?tut mir leid|^ich kann .*\b(?:nicht|kein)|^(?:je suis )?désolé|^je ne peux|^mi dispiace",
)
_REASONING = _any_of(
    r"\bthe user(?: \w+)? (?:wants|asks|asked|asking|requested|needs) "
    r"(?:me|for|an?)\b[\w -]{0,40}(?:descri|caption|sentence)",
    r"^(?:(?:okay|ok|alright|so|first|now|got it)[,.] )*(?:let me|let's|(?:I|we) (?:need to|should)) "
    r"(?!know|(?-i:[A-Z]))",
    r"^step 1[:.]|^(?:the|my) task is\b|^we(?: are|'re) (?:given|asked)|\b(?:caption|description) (?:must|should)\b",
    r"^(?:wait|hmm+)[,.]|^(?:thinking|thought|reasoning)(?: process)?(?::|\.\.\.)",
)
_GREETING = re.compile(
    r"(?i)(?:sure(?: thing)?|certainly|of course|okay|ok|absolutely|understood|alright|got it|yes|no problem|hello"
    rf"|great(?: (?:question|request|choice|{_MEDIA}))?)(?:[!,.:]+(?: |$)| ?[—–] ?| - )"
)
_OPENING_WORD = re.compile(
    r"(?i)(?:an?|the|this|these|there|here|below|it|I|we|let|in|based|happy|some|someone|several|two|three|sure)\b"
)
_SHOWS = re.compile(
    rf"(?i){_THIS_VIDEO} (?:(?:appears|seems) to )?(?:shows?|depicts?|features?|captures?|showcases?|displays?"
    r"|presents?|portrays?|illustrates?|is of|(?:opens|begins|starts) with)(?: the following)?:? (?:that |us )?"
    r"(?!(?:how|off|up|no|of|and|is|are|on|in|at|as|through|signs of)\b)(?=\S+ \S)"
)
_SECOND_VERB = re.compile(
    r"(?:,? and(?: then)?|,? then|,? before) (?:shows|pans|cuts|ends|concludes|transitions|zooms|focuses|shifts"
    r"|switches|fades|captures|features|includes|highlights"
    r"|(?:cutting|panning|transitioning|zooming|shifting|switching) to)\b"
)
"""Its subject is the video, as in "The video shows a dog, then pans to a house"."""
_PREAMBLE = _any_of(
    r"(?:here(?:['’]s| is| are)|below is|the following is) [^.:]*\b"
    r"(?:caption|description|summary|sentence|paragraph|breakdown|analysis|what)[^.:]*[.:] ?",
    r"thank(?:s| you) for [^.!]*[.!] ",
    rf"(?:[\w ,'’-]{{0,50}}\b(?:{_MEDIA}|scene|caption|description|summary|sentence|it|this)\b[\w ,'’-]{{0,50}})?"
    r"\b(?:(?:described|summari[sz]ed) as(?: follows)?|in (?:one|a) (?:\w+ )?sentence|(?:would|could) be): ",
    rf"here,? {_SEEN}",
    r"here (?:you go|it is)[.:!] ",
    r"(?:I['’]d be (?:happy|glad) to|happy to|I can|I will|I['’]ll|let me) (?:help|describe)[^.:!]*[.:!] ",
    r"(?:I['’]m sorry, (?:but )?)?I [\w'’ ]{1,20} (?:identify|know who)[^.]*?"
    r"(?:, but|\. However,) (?=I can describe|here|the)",
    r"(?:(?:an?|the|short|long|detailed|brief|final|possible|one-sentence|video|image|clip|scene) )*"
    r"(?:caption(?:_\w+)?|description|answer|response|summary|output)(?: of the \w+)?(?: is| could be)? ?: ?",
    r"(?:from|based on) what (?:I can see|is (?:visible|shown)), ",
    rf"(?:in|based on|(?:after|upon) (?:analy[sz]|review)ing) {_THIS_VIDEO}(?:, {_SEEN}?| {_SEEN}| (?=there |an? ))",
    # A person in the scene can look at a picture too.
    rf"(?:looking at|from|(?:after|upon) \w+ing) {_THIS_VIDEO},? (?:{_SEEN}|(?=there |it (?:appears|seems)))",
    rf"(?:looking at|from) (?=these |the (?:provided|given|attached|video|footage)){_THIS_VIDEO}, ",
    rf"(?:this (?:is|(?:appears|seems) to be) an?|these are) {_MEDIA}"
    rf"(?: clip)? (?:of|showing|that shows) (?!one video)",
    r"I (?:can )?see (?=an? )",
)
_CLOSING = _any_of(
    r"^\W*(?:(?:please |just )?let me know|(?:I )?hope (?:this|that)|feel free"
    r"|would you like|do you (?:want|need)|is there anything|anything else)",
    r"^\W*(?:if you(?:'d| would)? (?:like|need|want|have any)|want me to|shall I|note:|word count|\d+ words\W*$)",
    r"^(?:this|the above) (?:caption|description|sentence) (?!appears|fades|scrolls|is (?:written|shown|displayed))",
    r"^the description above (?!the\b)",
    r"^(?:tags|hashtags|keywords):|^P\.S\.|^\[\w+\]$|^\W*end of (?:caption|description)",
)
_SCENE_SUBJECT = re.compile(rf"An? (?!(?:\w+ )?(?:{_INPUT}|error|caption|description|response|answer|AI|language)\b)")
_SPEAKER = re.compile(r"(?:^|[,;:] |\b(?:but|so|and|that|which|as) )I\b|(?i:\b(?:me|my|our|you|your|please)\b)")
_OPENS_AS_TALK = re.compile(
    r"^(?:I|Your?)(?:'\w+)? (?!(?:can |also |could )*(?:see|saw|notice|observe|watch)\b)[a-z]"
    r".*\b(?:the|this|these|that|your?|it|frames)\b"  # "I" also begins Italian and Swedish sentences
)
_LEAD_IN = re.compile(r"[^.!?:]+[:!] ")
_OF_THE_ANSWER = re.compile(r"(?i)\b(?:I|me|you|your|description)\b")


def is_refusal(text: str) -> bool:
    """Return whether the model declines, or asks for the frames. What it says around that is not to be trusted."""
    return any(map(_is_worded_as_refusal, sentences(text)))


def opens_with_talk(text: str) -> bool:
    """Return whether prose begins with anything but the scene, as refusals of any wording do."""
    first, *_ = sentences(text) or [""]
    return is_talk(first) or bool(_OPENS_AS_TALK.search(own_words(first)))


def is_reasoning(text: str) -> bool:
    """Return whether the model plans its answer aloud, without any tags."""
    return any(_REASONING.search(without_quotes(sentence)) for sentence in sentences(text))


def without_remarks(text: str) -> str:
    """Remove the preambles before the description, and the offers and notes after it."""
    first, *others = sentences(text) or [""]
    kept = first
    for sentence in others:
        if _is_closing(sentence):
            break
        kept += sentence
    kept = kept.strip()
    while preamble := _preamble_of(kept):
        kept = unwrapped(kept.removeprefix(preamble))
        if not kept[1:2].isupper():  # as in "iPhone"
            kept = kept[:1].upper() + kept[1:]
    return kept


def _preamble_of(text: str) -> str:
    """Return the opening that can be removed without harm to the sentence after it, or nothing."""
    if greeting := _GREETING.match(text):
        found = greeting[0]
    elif shows := _SHOWS.match(text):
        return "" if _SECOND_VERB.search(sentences(text)[0]) else shows[0]
    elif other := _PREAMBLE.match(text) or _lead_in(text):
        found = other[0]
    else:
        return ""
    rest = text.removeprefix(found)
    if not rest or _OPENING_WORD.match(rest):
        return found
    if found.rstrip().endswith((".", "!")):  # in "Help! is written in the sand", the sentence goes on
        return "" if rest[0].islower() else found
    return "" if greeting and ":" not in found else found  # as in "OK, written in chalk, fades"


def _is_worded_as_refusal(sentence: str) -> bool:
    """A sentence such as "A poster lists safety guidelines" has a subject in the scene, and no speaker."""
    words = own_words(sentence)
    if _SCENE_SUBJECT.match(words) and not _SPEAKER.search(words):
        return False
    return bool(_REFUSAL.search(words))


def _is_closing(sentence: str) -> bool:
    """Return whether a later sentence speaks of the answer. A refusal is no closing, as it discredits the rest."""
    if _CLOSING.search(own_words(sentence)):
        return True
    is_of_the_answer = bool(_OF_THE_ANSWER.search(own_words(sentence)))
    return is_of_the_answer and is_talk(sentence) and not _is_worded_as_refusal(sentence)


def _lead_in(text: str) -> re.Match[str] | None:
    """Find talk that leads up to the description, such as "Here is the result:"."""
    found = _LEAD_IN.match(text)
    if not found or (" " not in found[0].strip() and not names_task(found[0])):  # as in "Warning:" or "Time:"
        return None
    if is_talk(found[0]) and not denies(found[0]) and not _is_worded_as_refusal(found[0]):
        return found
    return None


# ----------------------------------------------------------------------------------------------------------------------
# Recognizes a sentence that is about the conversation by its vocabulary, whatever its wording.
#
# A caption names things in the scene. Talk names little but the request, the answer and those who exchange them. The
# benchmark `caption_answers` checks the words and the limit.


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


_NEGATIONS = _words("no not cannot nothing never none neither nor unable without")
_PERSONS = _words("i me my myself you your we our")
_GRAMMAR = _words(
    """a about above after again all along also am an and any anything are as at be because been before being below but
    by can could d did do does due either else for from further had has have here how however if in into is it its just
    like ll m may might more much must now of off on once one only or other over quite rather re really s shall should
    since so some something such than that the them then there therefore these this those though through to too until
    up us ve very was were what when whenever whether which while why will with would yet"""
)
_WITHOUT_CONTENT = _GRAMMAR | _PERSONS | _NEGATIONS
_TASK_WORDS = _words(
    """analysis analyze answer assist assistance attachment awaiting chat clarify comply content conversation decline
    describe description guideline input misunderstanding paragraph policy prompt query quota request resend respond
    response submit summarize task upload"""
)
"""Words that captions rarely need."""
_GENERAL = _words(
    """ability able accept access accurate account actual add against ahead allow alternative another apology appreciate
    appropriate arrive ask aspect assistant attach available avoid away begin beyond blank blurry brief busy came
    capability caption certain check clip come comfortable comment complete concern concise consent context continue
    corrupt data detail determine different discuss disturbing drop empty end engage enough error exceed except expand
    explicit fail feel file final find focus follow footage forbidden frame free fulfill generate get give glad go good
    got great happy harmful help hope identify image imagery inappropriate include information instead instruction issue
    keep kind know let limit load long lovely make material matter meaningful message missing model moment nature need
    note offer okay open outside part particular perhaps permit picture plain please possible prefer prevent privacy
    problem proceed process produce prohibit proper provide question ready reason receive refuse reliable restrict
    result review right rule safe safety say scope seem send sensitive sent sentence service share short sorry sort
    specific start stay suitable support sure system take tell text thank thing think time topic try type unavailable
    unclear understand unsafe use version video visual wait want warning way whole wish withheld word work write
    written"""
)
"""Words that talk is made of, and that a caption has only among others."""
_ENDINGS = (("", ""), ("s", ""), ("es", ""), ("ies", "y"), ("d", ""), ("ed", ""), ("ing", ""), ("ing", "e"), ("ly", ""))
_CONTRACTED_NOT = re.compile(r"\b\w+n't\b")
_WORD = re.compile(r"[^\W\d_]+")
_LEAST_TALK = 0.7  # of the words that are not grammar


def is_talk(sentence: str) -> bool:
    """Return whether a sentence has the vocabulary of talk, and addresses somebody, denies or names the task."""
    words = _words_of(sentence)
    if not words or words[0] in ("a", "an") or '""' in own_words(sentence):  # it introduces a subject, or quotes one
        return False
    is_addressed = bool(_PERSONS.intersection(words)) or sentence.rstrip().endswith(("?", "!", ":"))
    return (is_addressed or names_task(sentence) or denies(sentence)) and _is_mostly_talk(words)


def names_task(sentence: str) -> bool:
    """Return whether a sentence has a word for the request or the answer."""
    return any(_is_among(word, _TASK_WORDS) for word in _words_of(sentence))


def denies(sentence: str) -> bool:
    """Return whether a sentence has a negation of its own."""
    return bool(_NEGATIONS.intersection(_words_of(sentence)))


def _is_mostly_talk(words: list[str]) -> bool:
    content = [word for word in words if word not in _WITHOUT_CONTENT]
    talk = sum(_is_among(word, _TASK_WORDS) or _is_among(word, _GENERAL) for word in content)
    return talk >= _LEAST_TALK * len(content)


def _words_of(text: str) -> list[str]:
    return _WORD.findall(_CONTRACTED_NOT.sub("not", own_words(text).lower()))


def _is_among(word: str, stems: frozenset[str]) -> bool:
    return any(word.endswith(ending) and word.removesuffix(ending) + rest in stems for ending, rest in _ENDINGS)
