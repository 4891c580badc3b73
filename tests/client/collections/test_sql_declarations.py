"""SQLModel's constraints and relationships hold in a collection, or raise an error."""

import copy
import pickle

import pytest
from fastapi import FastAPI
from sqlalchemy import CheckConstraint, Column, Index, String, UniqueConstraint, text
from sqlalchemy.orm import registry
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

from ostraka.client import unique
from ostraka.errors import AlreadyExists, OstrakaError, PartlyStored
from tests.client.collections.one_member import cluster as cluster

pytestmark = pytest.mark.medium


class Base(SQLModel, registry=registry()):
    pass


class Tagging(Base, table=True):
    task_id: int = Field(primary_key=True, foreign_key="task.id")
    tag_id: int = Field(primary_key=True, foreign_key="tag.id")


class Tag(Base, table=True):
    id: int = Field(primary_key=True)


class Project(Base, table=True):
    id: int | None = Field(None, primary_key=True)
    size: int = Field(0, ge=0, index=True)
    tasks: list["Task"] = Relationship(back_populates="project")


class Task(Base, table=True):
    id: int = Field(primary_key=True)
    project_id: int | None = Field(None, foreign_key="project.id")
    project: Project | None = Relationship(back_populates="tasks")
    tags: list[Tag] = Relationship(link_model=Tagging)


class ProjectWithTasks(SQLModel):
    id: int
    tasks: list[Task] = []


@pytest.fixture
def client(cluster):
    return cluster.client()


@pytest.fixture
def projects(client):
    return client.collection("projects", Project, key="id")


@pytest.fixture
def tasks(client):
    return client.collection("tasks", Task, key="id")


def user_class(is_table, declaration):
    """`declaration`: the field `email`, or a constraint of the table."""
    is_constraint = isinstance(declaration, CheckConstraint | Index | UniqueConstraint)

    class Own(SQLModel, registry=registry()):
        pass

    class User(Own, table=is_table):
        __table_args__ = (declaration,) if is_constraint else ()
        id: int = Field(primary_key=True)
        shop: int = Field(0, index=True)
        email: str = "" if is_constraint else declaration

    return User


def put_user(client, kind, *indexes):
    client.collection("users", kind, key="id", indexes=indexes).put(kind(id=1, email="a"))


@pytest.mark.parametrize("is_table", [True, False])
def test_a_unique_constraint_needs_its_index(client, is_table):
    declarations = [
        (Field(unique=True), ["email"]),
        (Field(unique=True, index=True), ["email"]),
        (Field(sa_column=Column("mail", String, unique=True)), ["email"]),
        (Field(sa_column_kwargs={"unique": True}), ["email"]),
        (UniqueConstraint("shop", "email"), ["shop", "email"]),
        (Index("by_email", "shop", "email", unique=True), ["shop", "email"]),
    ]
    for number, (declaration, names) in enumerate(declarations):
        kind, name = user_class(is_table, declaration), f"users-{number}"
        for indexes in ([], [tuple(names)], [unique(*names, "id")]):
            with pytest.raises(ValueError, match=rf"add unique\({', '.join(map(repr, names))}\) to indexes"):
                client.collection(name, kind, key="id", indexes=indexes).put(kind(id=1, email="a"))
        client.collection(f"{name}-by-email", kind, key="email").put(kind(id=1, email="a"))
        users = client.collection(name, kind, key="id", indexes=[unique(*reversed(names))])
        users.insert(kind(id=1, email="a"))
        with pytest.raises(AlreadyExists):
            users.insert(kind(id=2, email="a"))


@pytest.mark.parametrize("is_table", [True, False])
def test_a_constraint_that_no_index_can_enforce_is_refused(client, is_table):
    for declaration in (CheckConstraint("shop > 0"), Index("lower", text("lower(email)"), unique=True)):
        with pytest.raises(ValueError, match="validator"):
            put_user(client, user_class(is_table, declaration), unique("email"))
    put_user(client, user_class(is_table, Index("plain", "shop", "email")))


@pytest.mark.parametrize("is_table", [True, False])
def test_a_partial_unique_index_is_not_advised_to_become_a_full_one(client, is_table):
    for option in ("postgresql_where", "sqlite_where"):
        kind = user_class(is_table, Index("active", "email", unique=True, **{option: text("shop > 0")}))
        with pytest.raises(ValueError, match=r"email as unique in only some rows.* None in the other rows"):
            put_user(client, kind)
    put_user(client, kind, unique("email"))  # It enforces more than the class.


def test_only_a_write_needs_the_unique_index_and_a_stored_one_is_enough(client):
    kind = user_class(True, Field(unique=True))
    put_user(client, kind, unique("email"))
    users = client.collection("users", kind, key="id")
    users.put(kind(id=2, email="b"))
    with pytest.raises(AlreadyExists):
        users.put(kind(id=3, email="a"))
    users.drop_index(unique("email"))
    assert [user.email for user in users.scan()] == ["a", "b"]
    for write in (
        lambda: users.insert(kind(id=3, email="a")),
        lambda: users.update(2, email="a"),
        lambda: users.put_many([kind(id=3, email="a")]),
        lambda: users.where(id=2).rewrite(lambda user: kind(id=2, email="a")),
    ):
        with pytest.raises((ValueError, OstrakaError), match="would store duplicates"):
            write()
    assert users.delete(2).email == "b" and users.count() == 1


def test_a_relationship_that_would_be_lost_is_refused(projects, tasks):
    projects.put(Project(id=1))
    tasks.put(Task(id=1, project_id=1))
    unassigned, adopting = tasks.get(1), projects.get(1)
    unassigned.project, adopting.tasks = None, [Task(id=2, project_id=1), Task(id=3)]
    for task in (
        Task(id=1, project=projects.get(1)),
        Task(id=1, project=Project()),
        Task(id=1, project=Project(id=2), project_id=1),
        unassigned,
    ):
        with pytest.raises(ValueError, match=r"Task.project .* set project_id"):
            tasks.put(task)
    with pytest.raises(PartlyStored, match=r"Task\.tags"):
        tasks.put_many([Task(id=1, tags=[Tag(id=1)])])
    for project in (Project(id=2, tasks=[Task(id=2, project_id=1)]), adopting):
        with pytest.raises(ValueError, match=r"Project.tasks .* own collection"):
            projects.put(project)
    assert [task.project_id for task in tasks.scan()] == [1] and projects.count() == 1


def test_a_relationship_that_its_foreign_key_has_loses_nothing(projects, tasks):
    projects.put(Project(id=1, tasks=[]))
    project = projects.get(1)
    tasks.put(Task(id=1, project=project, project_id=1))
    tasks.put(Task(id=2, project=None))
    projects.put(project)
    assert [task.project_id for task in tasks.scan()] == [1, None]
    assert tasks.get(2).project is None


def test_a_relationship_that_the_foreign_keys_of_the_other_rows_have_loses_nothing(projects, tasks):
    new = Project(id=1)
    tasks.put(Task(id=1, project_id=1, project=new))
    projects.put_many([new, Project(id=2)])
    for project in list(projects.scan()):
        project.tasks = tasks.find(project_id=project.id)
        project.size = len(project.tasks)
        projects.put(project)
    assert [project.size for project in projects.scan()] == [1, 0]


def test_a_relationship_that_was_never_loaded_raises(client, projects, tasks):
    projects.put(Project(id=1))
    tasks.put(Task(id=1, project_id=1))
    client.put("projects/@row/p500:2#", '{"id": 2, "size": -1}')  # Its class refuses it.
    project = projects.get(1)
    Task(id=2, project=project)
    copies = [copy.deepcopy(projects.get(1)), pickle.loads(pickle.dumps(projects.get(1)))]
    for row in (project, *projects.scan(), projects.update(1, size=2), *copies):
        with pytest.raises(ValueError, match=r"Project.tasks is not loaded"):
            _ = row.tasks
    with pytest.raises(ValueError, match=r"Task.project is not loaded"):
        _ = tasks.get(1).project


def test_a_response_model_gets_the_rows_that_the_program_assigns(projects, tasks):
    projects.put(Project(id=1))
    tasks.put(Task(id=7, project_id=1))
    app = FastAPI()
    app.get("/plain", response_model=Project)(lambda: row)
    app.get("/nested", response_model=ProjectWithTasks)(lambda: row)
    row = projects.get(1)
    [plain, nested] = [route.response_field for route in app.routes[-2:]]
    assert not plain.validate(row)[1]
    assert "is not loaded" in str(nested.validate(row)[1])
    row.tasks = tasks.find(project_id=1)
    assert [task.id for task in nested.validate(row)[0].tasks] == [7]


def test_rows_move_to_and_from_sql_with_their_relationships(projects, tasks):
    projects.put(Project(id=1))
    tasks.put(Task(id=7, project_id=1))
    Base.metadata.create_all(engine := create_engine("sqlite://"))
    with Session(engine) as session:
        session.add_all([project := projects.get(1), task := tasks.get(7)])
        session.commit()
        assert project.tasks == [task] and task.project is project and task.tags == []
        projects.put(project)
        tasks.put(task)
    engine.dispose()
