"""Two storages under one voter's id (P6)."""

import pytest

from tests.core.engine.group import serving


def test_one_id_in_place_of_a_list_is_explained():
    with pytest.raises(TypeError, match=r"as a list, such as \[4\], not as 4"):
        serving()[1].change_voters(add=4)
