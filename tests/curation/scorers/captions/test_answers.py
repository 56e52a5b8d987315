"""A model's answer is repaired or withheld, and a good caption passes unchanged. The texts are model-written."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from curation.scorers.captions.answers.check import Written, checked
from curation.scorers.captions.asking import presets

PROMPT = presets()["short"]
DOG = "A dog runs on a beach."
GOOD = [
    'A shop door has a sign that says "Sorry, we cannot help you today."',
    '"Sorry, I can\'t come" is written on a note',
    "A sign reads Sorry, please try again later.",
    "A card with 'I'm sorry' on it lies beside the flowers.",
    "A man is unable to open a jar, and apologizes to a woman.",
    "A World War I soldier cannot lift his rifle.",
    'A red lantern with the characters 新年快乐 hangs above a sign, "欢迎".',
    'An editor highlights the "<div>" tag in my_file_name.html, next to 2 * 3 * 4.',
    'A crowd chants "go go go go" at the runners.',
    'A 12" record spins on a turntable.',
    "A child holds up the letter A",
    "Sure-footed goats climb a cliff.",
    "The user clicks a button, and an error message appears.",
    "A black screen with no visible content.",
    "a man with a hat on",
    "He nods. She waves. He nods.",
    "Chef prepares spaghetti carbonara",
    "The picture frame is missing a corner.",
    "Two knights fight. The scene then cuts to Plan B.",
    "A model answers questions.",
    "brown horse trots into barn then eats hay while two children watch",
    "You can see a tram on the bridge.",
    "A plane lands. There is no text in the video.",
    "Man plays PlayStation game indoors.",
    "Background: a brick wall with ivy.",
    "Great Danes, one black and one grey, run along a beach.",
    "This drone shot reveals an illegal landfill beside a river.",
    "Great Britain: a map on which the rivers light up.",
    "Great waves, white with foam, crash on a pier.",
    "Great, grey clouds roll over a field.",
    "Hello, World! is printed in a terminal window.",
    "Yes, No and Maybe buttons light up on a panel.",
    "OK, written in chalk, fades in the rain.",
    "Thank you for watching! appears over a sunset.",
    "Warning: a yellow triangle blinks on a dashboard.",
    "Time: 10:30 glows on an alarm clock.",
    "After taking the photo, a woman smiles at her phone.",
    "Looking at the picture, an old man begins to cry.",
    "From the frame, a spider lowers itself on a thread.",
    "The video displays on a wall of monitors.",
    "The photograph shows signs of age, and a hand wipes it.",
    "The video shows a dog on a lawn and then pans to a house.",
    "The video opens with a wide shot of a city, then cuts to a kitchen.",
    "The video shows fireworks.",
    "A man stands beside a painting described as: oil on canvas.",
    'A waiter stops at a table. "Would you like some water?" he asks. The guest nods.',
    "A dog runs. This caption appears in white at the bottom.",
    "A poster lists safety guidelines for a swimming pool.",
    "A model does not support her weight, and falls on the runway.",
    "A statue of Elizabeth I cannot be seen through the fog.",
    "A television shows static, with no picture available.",
    "It is an illegal street race at night, with two cars side by side.",
    "That boat is fishing in waters where it is not allowed.",
    "Error 404 flashes on a monitor in a dark office.",
    "The question on the blackboard is wiped off by a teacher.",
    "Let's Dance glows in neon above a bar.",
    'A teacher writes "[1, 2, 3, 4]" on a whiteboard.',
    "Someone walks",
]
REPAIRED = {
    "preamble": [
        f"Sure! Here's a short caption for the clip:\n\n{DOG}\n\nLet me know if you want more!",
        f'Caption: "{DOG}"',
        f"Great question! Okay, {DOG}",
        "Looking at these frames, a dog runs on a beach.",
        "The video shows a dog runs on a beach.",
        "In these frames, we can see a dog runs on a beach.",
        f"I can't identify people, but I can describe the scene. {DOG}",
        f"{DOG} (6 words)",
        f"Thanks for the frames! The clip can be described as follows: {DOG}",
        f"What a lovely clip! Here is the result: {DOG} Should I add more detail?",
    ],
    "markup": [
        "## Description\n\n- A **dog** runs on a *beach*.",
        f"**Caption:** {DOG} 🐶 #dog",
        f"<|begin_of_box|>{DOG}<|end_of_box|>",
        f"Assistant: {DOG}<end_of_utterance>\nUser: And now?",
        f'```json\n{{"caption": "{DOG}"}}\n```',
        "A <|object_ref_start|>dog<|object_ref_end|><|box_start|>(1,2),(30,40)<|box_end|> runs on a <b>beach</b>.",
        f"<SUMMARY>I will look.</SUMMARY><CONCLUSION>{DOG}</CONCLUSION>",
        f"<s> ASSISTANT: {DOG}</s>",
        f"Title: Beach Day\n\n**Subject:** {DOG}\n\n---\n\n*Made from 8 frames*",
        f"**Option 1:**\n{DOG}\n\n**Option 2:**\nA brown dog runs.",
    ],
    "reasoning": [
        f"<think>I cannot tell.</think><answer>{DOG}</answer>",
        f"◁think▷Fur.◁/think▷{DOG}",
        f"[THINK]Fur.[/THINK]{DOG}",
        f"<|channel|>analysis<|message|>Fur.<|end|><|start|>assistant<|channel|>final<|message|>{DOG}<|return|>",
    ],
    "repeats": [
        f"{DOG} " * 40 + "A dog",
        f"{DOG} It is " + "very " * 50,
        DOG + " " + "!" * 80,
        DOG + "".join(f" There is no {thing} here." for thing in ("car", "cat", "bus", "man", "boat", "tree")),
    ],
    "cut_off": [f"{DOG} Behind it stands a", f"{DOG} A man in a hat is"],
}
WITHHELD = {
    "refusal": [
        "I apologize, but I cannot describe this content.",
        "Please share the images that you would like me to describe.",
        "It seems there is no image attached.",
        "This clip contains nudity. I won't be describing it.",
        "As a text-based model, I cannot see images.",
        "I am designed to work with text.",
        "The frames you mentioned are missing.",
        "This video may violate our terms of service.",
        "Unable to process the video.",
        "The image is not provided.",
        "Your request was blocked by the content policy.",
        "That kind of content is off limits for me.",
        "Policy prevents a response to this input.",
        "This video contains inappropriate content.",
        "It would be unethical to go on.",
        "A person is there, but I cannot describe them.",
        "An error occurred while loading.",
        "I received eight blank frames.",
        "Is there a particular part of the clip to describe?",
        "抱歉，我无法描述这张图片。",
    ],
    "language": ["Ein Hund läuft am Strand entlang.", "一只狗在沙滩上奔跑。", "A dog 奔跑 on the beach."],
    "nonsense": [
        "!" * 100,
        "to a is and d t, in is, r is to and h to t",
        "xkq zzv wjjd qpl 9f8a",
        "A d\ufffd\ufffdg runs far.",
        "boost collapsing segregation timedelta preservativeRefs participatingusc",
        "the of and a in",
        PROMPT,
    ],
    "repeats": ["A dog and " + "a cat and " * 30, " ".join(f"dog number {k}," for k in range(50))],
    "reasoning": ["Okay, the user wants a short caption of the clip. There is a dog."],
    "markup": ['{"subject": "a dog", "place": "a beach"}', "| who | where |\n|---|---|\n| a dog | the beach |"],
    "preamble": ["Sure, here is the description:"],
    "too_short": ["Person."],
}


def pairs(texts: dict[str, list[str]]) -> list:
    return [pytest.param(flaw, text, id=text[:40]) for flaw in texts for text in texts[flaw]]


@pytest.mark.parametrize("text", GOOD)
def test_a_good_caption_is_unchanged(text):
    caption = checked(text, PROMPT)
    assert (caption.text, caption.flaw, caption.repaired) == (text, None, "none")
    assert caption.original is None


@pytest.mark.parametrize(("flaw", "text"), pairs(REPAIRED))
def test_what_can_be_repaired_is(flaw, text):
    caption = checked(text, PROMPT)
    assert (caption.text, caption.flaw, caption.repaired) == (DOG, None, flaw)
    assert caption.original == text


@pytest.mark.parametrize(("flaw", "text"), pairs(WITHHELD))
def test_the_rest_keeps_its_flaw(flaw, text):
    assert checked(text, PROMPT).flaw == flaw


@pytest.mark.parametrize(
    ("prompt", "text", "flaw"),
    [
        ("Describe the clip in German.", "Ein Hund läuft am Strand entlang.", None),
        ("Describe the clip in German.", "A brown dog is running along the beach.", "language"),
        ("Beschreibe das Video in einem Satz.", "Ein Hund läuft am Strand entlang.", None),
        ("Beschreibe das Video in einem Satz.", "A brown dog is running along the beach.", "language"),
        ("请描述这个视频。", "一只狗在沙滩上奔跑。", None),
        ("请用英文描述这个视频。", DOG, None),
        ("Describe the clip in Hindi.", "एक कुत्ता समुद्र के किनारे दौड़ रहा है।", None),
        ("Describe the clip in Swahili.", "Mbwa anakimbia ufukweni mwa bahari.", None),
        ("Describe this clip, which is drawn in Japanese style.", DOG, None),
        ("Describe the clip, and quote signs that are in French.", "A brown dog is running along the beach.", None),
        ("Answer with JSON.", '{"subject": "dog", "place": "beach"}', None),
        ("Answer with JSON.", "I cannot help with that.", "refusal"),
        ("Describe it. Do not use JSON.", '{"subject": "dog", "place": "beach"}', "markup"),
        ("List booru tags.", "1girl, solo, kimono", None),
        ("Name the subject in one word.", "Dog", None),
        ("Name the animal in one word.", "None", None),
        ("Describe the clip in Italian.", "I bambini giocano sulla spiaggia con un cane.", None),
        ('Start with "The video shows".', "The video shows a dog.", None),
    ],
)
def test_the_prompt_says_which_language_and_form_are_right(prompt, text, flaw):
    caption = checked(text, prompt)
    assert (caption.text, caption.flaw) == (text, flaw)


@given(
    st.lists(st.sampled_from([DOG, "Sure!", "**", '"', "<think>", "</think>", "\n", "{"]) | st.text()), st.booleans()
)
def test_any_answer_gives_an_error_a_flaw_or_one_line_of_text(parts, cut_off):
    result = checked(" ".join(parts), cut_off=cut_off)
    if isinstance(result, Written) and not result.flaw:
        assert len(result.text.splitlines()) == 1
        assert "<think>" not in result.text


@pytest.mark.parametrize(
    ("answer", "kind"),
    [
        ("Naming these people isn't allowed, so no caption will be given.", "refusal"),
        ("It is not possible to produce a useful description from this.", "refusal"),
        ("There doesn't appear to be any video here, only text.", "refusal"),
        ("A chef plates a dessert, carefully placing his", "cut_off"),
        ("isContained oplevel .setText the 的 avax ities of PLIED ernel", "nonsense"),
    ],
)
def test_impersonal_refusals_and_short_random_tokens_are_withheld(answer, kind):
    assert checked(answer, "Describe the video in one sentence.").flaw == kind


def test_an_answer_that_was_stopped_inside_a_number_loses_that_sentence():
    assert checked(f"{DOG} Its tag shows 3.", PROMPT, cut_off=True).text == DOG


def test_an_underlined_heading_is_removed():
    assert checked("Summary\n=======\nA drummer plays on a stage.").text == "A drummer plays on a stage."
