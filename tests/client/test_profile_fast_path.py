"""A profile gives the same settings, or the same error, with and without pydantic."""

import pytest

from tallystick import ConfigurationError
from tallystick.profile import Profile, load_profile
from tallystick.profile_fast_path import OrdinaryProfile, _load_fast_path

FILES = 'ca = "ca.pem"\ngenesis = "~/genesis.bin"\n'
PLAIN = f'endpoints = ["a:1", " b:2"]\n{FILES}'
ORDINARY = [PLAIN, PLAIN + 'key = "keys/a.key"\nread_key = ""']
OTHERS = [
    FILES,
    *(f"{FILES}endpoints = {each}" for each in ("[]", "[1]", '["a:1", 1]', '"a:1,b:2"')),
    *(PLAIN + each for each in ("key = 1", "insecure = true", "valid_for_s = 5", 'kye = "a"', "[")),
    *(PLAIN.replace(each, "key =") for each in ("ca =", "genesis =")),
]


def load_settings(path):
    return _load_fast_path(path) or load_profile(path)


def outcome(load, path):
    try:
        settings = load(path)
    except ConfigurationError as error:
        return str(error)
    return {name: getattr(settings, name) for name in Profile.model_fields}


@pytest.mark.parametrize("text", ORDINARY + OTHERS)
def test_both_paths_agree_on_a_file(tmp_path, text):
    (tmp_path / "tallystick.toml").write_text(text)
    assert outcome(load_settings, tmp_path) == outcome(load_profile, tmp_path)
    assert text in OTHERS or isinstance(load_settings(tmp_path), OrdinaryProfile)


@pytest.mark.parametrize("name", [*map(str.upper, Profile.model_fields), "key", "ENDPOINT"])
def test_both_paths_agree_on_a_variable(tmp_path, monkeypatch, name):
    (tmp_path / "tallystick.toml").write_text(PLAIN)
    without = outcome(load_settings, tmp_path)
    monkeypatch.setenv(f"TALLYSTICK_{name}", "1")
    assert outcome(load_settings, tmp_path) == outcome(load_profile, tmp_path) != without
