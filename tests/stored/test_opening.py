"""The released ways to open a dataset and save a decision, under their released names."""

from pipelines.dataset import Dataset
from pipelines.results.decide import ClipTable, decide, open_clip_table, open_clips, open_scores
from pipelines.results.find import Finder, Question, save_found

from tests.synthetic import make_dataset


def test_each_still_does_its_work_and_has_a_connection_of_its_own(tmp_path):
    dataset = Dataset(make_dataset(tmp_path, clips=6, change=lambda i, row: row.update(caption_short=f"cat{i % 2}")))
    assert decide(str(tmp_path), None, "all")["clips"]["kept"] == 6
    open_scores(dataset).con.close()
    open_clips(dataset).close()
    assert open_clips(dataset).sql("SELECT count(*) FROM clips").fetchall() == [(6,)]
    scores, table = open_scores(dataset, only=["camera"]), open_clip_table(dataset)
    assert [score.name for score in scores.known] == ["camera"]
    assert isinstance(table, ClipTable)
    assert table.starts.tolist() == [0, 3, 6]
    found = Finder(dataset, table).find(Question("cat"), 2)
    assert save_found(dataset, scores, found, "two")["clips"]["kept"] == 2
