from raftkv.supervision.run_directory import RunDirectory
from raftkv.system import files


def test_a_new_data_directory_survives_a_power_failure(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr(files, "sync_name", synced.append)
    RunDirectory.of(tmp_path / "shop/data").create()
    assert synced == [tmp_path / "shop", tmp_path / "shop/data"]


def test_an_existing_directory_is_closed_to_other_users(tmp_path):
    directory = RunDirectory.of(tmp_path)
    directory.path.mkdir()
    directory.path.chmod(0o777)
    directory.create()
    assert directory.path.stat().st_mode & 0o777 == 0o700
