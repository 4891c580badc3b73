"""`update` with pydantic: validators, aliases, and errors that show no values."""

import traceback
from dataclasses import dataclass
from datetime import date, datetime
from itertools import count
from typing import Annotated

import pydantic
import pytest
from pydantic import AfterValidator, BaseModel, Field, PlainSerializer, SecretStr, ValidationError
from pydantic.alias_generators import to_camel

from ostraka.client import unique
from ostraka.errors import AlreadyExists
from tests.client.typed_json.records import TWICE
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

RULES = ("exact", None)
SALTS = count()


def salted(password):
    """It skips a hash, and the empty default."""
    return password if ":" in password or not password else f"{next(SALTS)}:{password[::-1]}"


Lower = Annotated[str, AfterValidator(str.lower)]
Hashed = Annotated[str, AfterValidator(salted)]
HashedSecret = Annotated[
    SecretStr,
    AfterValidator(lambda secret: SecretStr(salted(secret.get_secret_value()))),
    PlainSerializer(SecretStr.get_secret_value),
]


@pytest.fixture
def client(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
        yield cluster.client()


class Camel(BaseModel, alias_generator=to_camel, validate_assignment=True):
    pass


class Privacy(Camel):
    show_email: bool = True


class Home(Camel):
    zip_code: str


class Profile(Camel):
    id: int
    privacy: Privacy = Privacy()
    past_homes: list[Home] = []


@pytest.mark.parametrize("by_alias", [False, True])
def test_nested_values_are_stored_by_name_or_alias(client, by_alias):
    expected = Profile(id=1, privacy=Privacy(showEmail=False), pastHomes=[Home(zipCode="01067")])
    for values in RULES:
        profiles = client.collection(str(values), Profile, key="id", values=values)
        profiles.put(Profile(id=1))
        assert profiles.update(1, privacy=expected.privacy.model_dump(by_alias=by_alias)).privacy == expected.privacy
        homes = [home.model_dump(by_alias=by_alias) for home in expected.past_homes]
        assert profiles.update(1, past_homes=homes) == profiles.get(1) == expected


def test_fields_are_validated_in_the_order_of_the_keywords(client):
    class Login(BaseModel, validate_assignment=True):
        id: int
        label: Annotated[str, AfterValidator(lambda label, info: label or info.data["mail"])]
        mail: Lower

    logins = client.collection("logins", Login, key="id", values="exact")
    logins.put(Login(id=1, mail="a", label="a"))
    assert logins.update(1, mail="Ann", label="").label == "ann"


@pytest.mark.parametrize("alias", ["name", pydantic.AliasChoices("text", "name"), pydantic.AliasPath("name")])
def test_an_alias_that_is_the_name_of_another_field_sets_only_its_own(client, alias):
    class Sign(BaseModel):
        name: str = Field("", alias="title")
        label: str = Field("", validation_alias=alias)

    class Shop(BaseModel, validate_assignment=True):
        id: int
        signs: list[Sign] = []

    shops = client.collection("shops", Shop, key="id", values="exact")
    shops.put(Shop(id=1))
    assert shops.update(1, signs=[{"name": "open"}]) == Shop(id=1, signs=[{"name": "open"}])


class Contact(BaseModel):
    mail: Lower = ""
    pin: Hashed = ""


class User(BaseModel):
    id: int = Field(frozen=True)
    mail: Lower = ""
    password: Hashed = ""
    secret: HashedSecret = SecretStr("")
    contact: Contact | None = None
    tags: Annotated[list[str], AfterValidator(lambda tags: sorted(set(tags)))] = []
    groups: set[int] = set()
    seen: datetime | None = None
    born: date = Field(date(2000, 1, 1), frozen=True)


@pytest.mark.parametrize("values", RULES)
def test_without_validate_assignment_validators_run_and_a_password_is_hashed(client, values):
    users = client.collection("users", User, key="id", indexes=[unique("mail")], values=values)
    users.put_many(User(id=key, mail=mail, password="stored") for key, mail in enumerate(["ann", "bob"]))
    before = users.get(1)
    with pytest.raises(ValueError, match="frozen"):
        users.update(1, born=date(2001, 2, 3))
    with pytest.raises(AlreadyExists):
        users.update(1, mail="ANN")
    assert users.get(1) == before
    assert users.update(1, mail="Cy", tags=["a", "a"]) == before.model_copy(update={"mail": "cy", "tags": ["a"]})
    user = users.update(1, password="hunter2", secret=SecretStr("hunter2"), contact={"pin": "hunter2"})
    hashes = user.password, user.secret.get_secret_value(), user.contact.pin
    assert [text.partition(":")[2] for text in hashes] == ["2retnuh"] * 3 and users.get(1) == user


def test_with_exact_the_validators_of_a_field_see_the_other_new_values(client):
    class Order(BaseModel):
        id: int
        count: Annotated[int, AfterValidator(abs)]
        total: Annotated[int, AfterValidator(lambda _, info: 2 * info.data["count"])]

    orders = client.collection("orders", Order, key="id", values="exact")
    orders.put(Order(id=1, count=1, total=2))
    assert orders.update(1, total=0, count=-3) == Order(id=1, count=3, total=6)


def test_a_repeated_value_of_a_form_keeps_its_type_for_serializers_and_validators(client):
    class Letter(BaseModel):
        id: int
        due: Annotated[date, PlainSerializer(date.isoformat)]
        to: Contact
        copy_to: Annotated[str, AfterValidator(lambda mail, info: mail or info.data["to"].mail)]

    letters = client.collection("letters", Letter, key="id")
    letters.put(letter := Letter(id=1, due=date(2026, 3, 1), to=Contact(mail="ann"), copy_to="bob"))
    assert letters.update(1, **letter.model_dump(mode="json") | {"copy_to": ""}).copy_to == "ann"


def test_instances_and_stored_values_are_not_hashed_again(client):
    users = client.collection("users", User, key="id", values="exact")
    users.put(user := User(id=1, password="stored"))
    users.update(1, mail="ann", groups=[8, 0, 16], seen=TWICE, tags=("a", "b"))
    users.update(1, seen="2026-03-01T12:00:00Z", contact=(contact := Contact(mail="Ann", pin="1234")))
    users.update(1, id=1, born="2000-01-01", password=user.password)  # These are the stored values.
    assert (users.get(1).contact, users.get(1).password) == (contact, user.password)


@pytest.mark.parametrize("hashes", [False, True])
def test_an_update_runs_a_validator_only_a_few_times(client, hashes):
    """A validator may be as slow as bcrypt."""
    runs = []

    def validated(password):
        runs.append(password)
        return salted(password) if hashes else password

    class Account(BaseModel, validate_assignment=True):
        id: int
        name: str = ""
        password: Annotated[str, AfterValidator(validated)]

    accounts = client.collection("accounts", Account, key="id", values="exact")
    accounts.put(Account(id=1, password="a"))
    for fields in ({"name": "ann"}, {"password": "b"}):
        runs.clear()
        accounts.update(1, **fields)
        assert len(runs) <= 5


def shown_by(error):
    """All that a log or a response may contain of an error."""
    details = error.__cause__.errors() if error.__cause__ else None
    return "".join(traceback.format_exception(error.with_traceback(None))) + repr((error, details))


@pytest.mark.parametrize("validates", [False, True])
@pytest.mark.parametrize("values", RULES)
def test_an_error_has_the_details_of_pydantic_and_no_values(client, values, validates):
    class Stay(BaseModel, validate_assignment=validates):
        token: str = "hunter2"
        id: int
        first: date = date.min
        last: date = date.min
        password: str = Field("long enough", min_length=8)
        code: str = "hunter2"

        @pydantic.model_validator(mode="after")
        def is_ordered(self):
            if self.first > self.last:
                raise ValueError("it ends before it begins")
            return self

    stays = client.collection("stays", Stay, key="id", values=values)
    stays.put(Stay(id=1))
    for fields in (
        {"first": date.max},
        {"password": "hunter2"},
        {"password": "hunter2", "last": None},
        {"first": "2026-03-01", "last": "soon"},
    ):
        with pytest.raises(ValidationError) as expected:
            Stay(id=1, **fields)
        with pytest.raises(ValueError, match="the new row is no valid Stay") as caught:
            stays.update(1, **fields)
        details = {(error["loc"], error["type"]) for error in caught.value.__cause__.errors()}
        assert details == {(error["loc"], error["type"]) for error in expected.value.errors()}
        assert "hunter2" not in shown_by(caught.value)
    assert stays.get(1) == Stay(id=1)


@pytest.mark.parametrize("values", RULES)
@pytest.mark.parametrize("is_nested", [False, True])
def test_an_error_in_another_field_does_not_show_its_value(client, values, is_nested):
    def rows_with(min_length):
        class Login(BaseModel):
            id: int = 1
            name: str = ""
            password: str = Field(min_length=min_length)

        @dataclass
        class Outer:
            login: Login
            id: int = 1
            name: str = ""

        return client.collection("logins", Outer if is_nested else Login, key="id", values=values), Login, Outer

    rows, login, outer = rows_with(min_length=1)
    row = login(password="hunter2")
    rows.put(outer(row) if is_nested else row)
    stricter = rows_with(min_length=8)[0]
    with pytest.raises(ValueError, match=r"password\s+String should have at least 8") as caught:
        stricter.update(1, name="ann") if is_nested else stricter.put(stricter.get(1))
    assert "hunter2" not in shown_by(caught.value)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("validates", [False, True])
@pytest.mark.parametrize("values", RULES)
def test_deprecated_fields_cause_no_warning(client, values, validates):
    class Office(BaseModel):
        fax: str = Field("", deprecated=True)

    class Shop(BaseModel, validate_assignment=validates):
        id: int = Field(deprecated=True)
        telex: Lower = Field("", deprecated=True)
        pin: Hashed = Field("", deprecated=True)
        opened: datetime | None = Field(None, deprecated="use since")
        office: Office = Field(Office(), deprecated=True)

    class Branch(Office):
        pager: str = Field("", deprecated=True)

    shops = client.collection("shops", Shop, key="id", indexes=[unique("telex")], values=values)
    shops.insert(shop := Shop(id=1, telex="a", pin="1", opened=TWICE))
    shops.put_many([Shop(id=2, telex="b", office=Branch(fax="1"))])
    assert shops.get(1) == shop
    with pytest.raises(AlreadyExists, match="id=1"):
        shops.insert(shop)
    changed = shops.update(1, telex="c", office={"fax": "2"})
    assert changed == shop.model_copy(update={"telex": "c", "office": Office(fax="2")})
    assert shops.rewrite("again") == 2 and shops.find(telex="c") == [changed] == [shops.delete(1)]
