"""How many pairs of captions a small language model merges in a way that passes the check.

    python -m tests.benchmarks.caption_merge                   # the one of the profile `offline`
    python -m tests.benchmarks.caption_merge smollm2_135m      # another implementation of the role

The pairs are written as CoCa and VideoBLIP write; the prompt was chosen on the twenty. The check sees words, not sense:
read what comes out.
"""

import sys
import time

import torch

from curation.scorers.captions.merge import MergedCaption
from curation.weights.implementations import PROFILES
from curation.weights.registry import choose, load

PAIRS = (
    ("a man in a suit and tie sitting in the back seat of a car", "a man is talking to another man in a car"),
    ("a bike parked next to a bollard on a cobblestone street", "the man walks around the street"),
    ("a cartoon rabbit standing in the grass", "the bunny is stretching and smiling"),
    ("a black and white photo of a man looking at his cell phone", "a man looks at the phone in his hand"),
    ("a bottle of water sitting on top of a wooden table", "a person picks up the bottle from the table"),
    ("a satellite flying over the earth", "the satellite moves away from the earth"),
    ("a woman with a red umbrella walking in the rain", "a woman crosses the road"),
    ("a bowl of soup with vegetables and herbs", "the cook stirs the soup with a spoon"),
    ("a group of people standing around a fountain", "people walk around and take pictures"),
    ("a dog laying on a couch next to a remote control", "the dog lifts its head and looks around"),
    ("a surfer riding a wave in the ocean", "the surfer falls into the water"),
    ("a laptop computer sitting on top of a desk", "a person types on the keyboard"),
    ("a man riding a bicycle down a street", "the man pedals past a parked van"),
    ("a row of bicycles parked on a street", "a person walks past the bicycles"),
    ("a large white rabbit in a green meadow", "the rabbit yawns and stretches its arms"),
    ("a man in a car wearing a tie", "the man talks to the camera while driving"),
    ("a close up of a plate of food on a table", "someone pours sauce over the food"),
    ("an aerial view of a city at night", "the camera moves forward over the buildings"),
    ("two children on a swing in a park", "a child is pushed on the swing by another child"),
    ("a red train at a station platform", "people get off the train and walk away"),
)
# Written after the prompt, to see what it does with others.
HELD_OUT = (
    ("a young boy holding a baseball bat", "the boy swings the bat at the ball"),
    ("a kitchen with a stove and a refrigerator", "a woman opens the refrigerator and takes out milk"),
    ("two elephants standing next to each other in a field", "the elephants walk slowly to the left"),
    ("a couple of boats floating on top of a lake", "a man rows the boat across the lake"),
    ("a close up of a clock on a wall", "the hands of the clock move"),
    ("a snowboarder in the air above a slope", "a person jumps and lands on the snow"),
    ("a white plate topped with a slice of pizza", "the person picks up the pizza and eats it"),
    ("a street with cars and tall buildings", "a bus stops and people get on"),
    ("a man in a chef 's hat standing in front of an oven", "the chef puts a tray into the oven"),
    ("a group of cows grazing in a field", "a cow lifts its head and walks away"),
    ("a person on skis on a snowy mountain", "the skier goes down the slope"),
    ("a woman sitting at a table with a cup of tea", "a woman drinks from the cup and smiles"),
    ("a yellow taxi driving down a busy street", "a man gets out of the taxi"),
    ("a cat sitting on a window sill", "the cat jumps down to the floor"),
    ("a man standing on a stage with a microphone", "the man speaks to the audience"),
    ("a pile of books on a wooden shelf", "a hand takes a book from the shelf"),
    ("a large jetliner sitting on top of an airport runway", "the plane speeds up and takes off"),
    ("a young girl blowing out candles on a cake", "people clap their hands around the table"),
    ("a soccer player kicking a ball on a field", "the goalkeeper catches the ball"),
    ("a bridge over a river with trees in the background", "a train crosses the bridge"),
    ("a man with a beard wearing a hat", "he takes off his hat and looks down"),
    ("a bunch of flowers in a vase on a table", "a woman puts water into the vase"),
    ("a fish swimming in an aquarium", "the fish turns around and hides behind a stone"),
    ("a fire truck parked in front of a building", "firemen carry a hose to the door"),
    ("a little boy holding an umbrella", "the boy jumps into a puddle"),
    ("an old car parked on the side of a road", "the driver opens the hood and looks at the engine"),
    ("a crowd of people walking down a street at night", "lights of the shops turn off one after another"),
    ("a horse standing in front of a barn", "a woman leads the horse into the barn"),
)


def main(name: str = PROFILES["offline"]["caption_merge"]) -> None:
    torch.set_num_threads(1)
    began = time.process_time()
    merger = load(choose("off", {"caption_merge": {"implementation": name}})["caption_merge"])
    print(f"{merger.name}: {time.process_time() - began:.1f} CPU s to load")
    for title, pairs in (("pairs", PAIRS), ("held-out pairs", HELD_OUT)):
        began = time.process_time()
        answers = [each for each in merger.merge(pairs) if isinstance(each, MergedCaption)]
        spent = (time.process_time() - began) / len(pairs)
        merged = sum(each.source == "merged" for each in answers)
        print(f"{merger.name}: {merged} of {len(pairs)} {title} merged, {spent:.1f} CPU s each")
        for each in answers:
            print(f"  {each.reason or 'merged':12} {each.text}")


if __name__ == "__main__":
    main(*sys.argv[1:])
