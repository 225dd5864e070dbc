"""Keeps the connections of an engine's pool with the cluster that one of them has used."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary

from libdqlitepy import errors
from libdqlitepy._binding.state import set_used_cluster, used_cluster
from libdqlitepy._driver.connection import BaseConnection
from libdqlitepy._driver.target import Target
from libdqlitepy.node import addresses_csv


class UsedClusters:
    """The cluster for each place that a pool connects to. There are several places if a listener changes the arguments."""

    def __init__(self) -> None:
        self._ids: dict[Target | str, str] = {}
        self._places: WeakKeyDictionary[BaseConnection, Target | str] = WeakKeyDictionary()

    def connect(self, connect: Callable[..., Any], options: dict[str, Any], driver_of: Callable[[Any], BaseConnection]) -> Any:
        place = options.get("node")
        if place is None and options.get("addresses") is not None:
            place = options["addresses"] = addresses_csv(options["addresses"]).decode()
        if not isinstance(place, Target | str):
            return connect(**options)
        if place not in self._ids:  # no connection may have returned to the pool yet
            for reference in self._places.keyrefs():
                self.learn(reference())
        if isinstance(place, str) and place in self._ids and "=" not in place:  # such a session connects at once
            options["addresses"] = f"{place},used={self._ids[place]}"
        connection = connect(**options)
        self._places[driver_of(connection)] = place
        self.bind(driver_of(connection))
        return connection

    def bind(self, connection: BaseConnection) -> None:
        if (place := self._places.get(connection)) and place in self._ids and connection._session:
            set_used_cluster(connection._session, self._ids[place])

    def learn(self, connection: BaseConnection | None) -> None:
        if connection and (place := self._places.get(connection)):
            with suppress(errors.Error):  # it is closed, or belongs to the parent of a forked process
                if found := used_cluster(connection._session):
                    self._ids[place] = found
