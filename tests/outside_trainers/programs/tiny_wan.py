"""Saves a Wan pipeline with a few random weights, which a trainer loads like the published one."""

import string

FOLDER = "tiny-wan"
TEXT_WIDTH = 16
PIECES = ["<pad>", "</s>", "<unk>", "▁", *string.ascii_letters]


def tokenizer():
    from tokenizers import Tokenizer, models
    from transformers import PreTrainedTokenizerFast

    letters = Tokenizer(models.Unigram([(piece, -1.0) for piece in PIECES], unk_id=PIECES.index("<unk>")))
    return PreTrainedTokenizerFast(tokenizer_object=letters, pad_token="<pad>", eos_token="</s>", unk_token="<unk>")


def save():
    import diffusers  # DiffSynth-Studio, which needs only the tokenizer, does not have it
    from transformers import UMT5Config, UMT5EncoderModel

    text = UMT5Config(vocab_size=256, d_model=TEXT_WIDTH, d_kv=8, d_ff=16, num_layers=1, num_heads=1)
    diffusers.WanPipeline(
        tokenizer=tokenizer(),
        text_encoder=UMT5EncoderModel(text),
        vae=diffusers.AutoencoderKLWan(base_dim=2, num_res_blocks=1),
        transformer=diffusers.WanTransformer3DModel(
            num_attention_heads=1, attention_head_dim=24, text_dim=TEXT_WIDTH, ffn_dim=16, num_layers=1
        ),
        scheduler=diffusers.FlowMatchEulerDiscreteScheduler(),
    ).save_pretrained(FOLDER)
