"""Items and events are frozen dataclasses, although reads do not use their constructors."""

import copy
import dataclasses
import pickle
import weakref

import pytest

from raftkv.client import Event, Item, codecs
from raftkv.client._core.scope import Scope
from raftkv.pb import kv_pb2

SCOPE = Scope(b"app/", codecs.INTEGER)
OLD = kv_pb2.KeyValue(key=b"app/app/\xff", value=b"1", mod_revision=5, create_revision=4, version=2, lease=7)
NEW = kv_pb2.KeyValue(key=OLD.key, value=b"2", mod_revision=6, create_revision=4, version=3)
KEY = "app/\udcff"
OLD_ITEM = Item(key=KEY, value=1, revision=5, create_revision=4, version=2, lease=7)
RESULTS = [
    (SCOPE.item(OLD), OLD_ITEM),
    (SCOPE.event(kv_pb2.Event(kv=OLD)), Event(key=KEY, revision=5, item=OLD_ITEM, previous=None)),
    (SCOPE.event(kv_pb2.Event(kv=NEW, prev_kv=OLD)), Event(KEY, 6, Item(KEY, 2, 6, 4, 3, 0), OLD_ITEM)),
    (SCOPE.event(kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=NEW, prev_kv=OLD)), Event(KEY, 6, None, OLD_ITEM)),
]


@pytest.mark.parametrize(("read", "constructed"), RESULTS)
def test_a_result_is_what_its_constructor_returns(read, constructed):
    pickled = [pickle.loads(pickle.dumps(read, protocol)) for protocol in range(pickle.HIGHEST_PROTOCOL + 1)]
    for same in (weakref.ref(read)(), copy.copy(read), copy.deepcopy(read), dataclasses.replace(read), *pickled):
        assert (type(same), same) == (type(constructed), constructed)
        assert (hash(same), repr(same)) == (hash(constructed), repr(constructed))
    assert dataclasses.asdict(read) == dataclasses.asdict(constructed)


@pytest.mark.parametrize("read", [read for read, _ in RESULTS])
def test_a_result_cannot_be_changed(read):
    for name in (*(field.name for field in dataclasses.fields(read)), "other", "__class__"):
        with pytest.raises(dataclasses.FrozenInstanceError):
            setattr(read, name, None)
        with pytest.raises(dataclasses.FrozenInstanceError):
            delattr(read, name)


def test_results_match_positional_patterns():
    match SCOPE.event(kv_pb2.Event(kv=OLD)):
        case Event(key, 5, Item(_, 1, 5, 4, 2, 7), None):
            assert key == KEY
        case other:
            pytest.fail(repr(other))
