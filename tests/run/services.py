"""What a user does with each program of docs/using/programs.md that runs once."""

import base64
import re
import shutil

from .hosts import PROGRAMS, execute
from .recipes import FOLDER, PASSWORD, wait_slowly

BASIC = {"Authorization": "Basic " + base64.b64encode(f"boss:{PASSWORD}".encode()).decode()}


class Service:
    """A subclass has the name of its recipe. `upload` returns what `download` takes."""

    owner = None
    has_uploads = True

    def __init__(self, visitor):
        self.web = visitor

    def download(self, path):
        return self.web.expect(200, path).content

    def check_files(self, active):
        """Runs the program's own check of its files, if it has one."""


class Trac(Service):
    def log_in(self, active):
        self.web.expect(302, "/login", headers=BASIC)
        self.web.cookies["trac_form_token"] = "1"

    def is_logged_in(self):
        # Anonymous visitors may not create tickets.
        return self.web.request("/newticket").status == 200

    def add(self, text):
        self.web.expect(303, "/newticket", form={"__FORM_TOKEN": "1", "field_summary": text, "action": "create", "submit": "1"})

    def items(self):
        return re.findall(r"item\d+", self.web.expect(200, "/query?status=!closed&col=summary&max=0&format=csv").text)

    def upload(self, name, content):
        self.web.expect(303, "/attachment/ticket/1/", form={"__FORM_TOKEN": "1", "action": "new", "attachment": (name, content)})
        return f"/raw-attachment/ticket/1/{name}"


class Synapse(Service):
    API = "/_matrix/client/v3"

    def log_in(self, active):
        register = (PROGRAMS / "synapse/bin/register_new_matrix_user", "-c", f"{FOLDER}/homeserver.yaml")
        active.inside(*register, "--user", "boss", "--password", PASSWORD, "--admin", "http://127.0.0.1:8080")
        login = {"type": "m.login.password", "identifier": {"type": "m.id.user", "user": "boss"}, "password": PASSWORD}
        self.web.headers["Authorization"] = "Bearer " + self.web.expect(200, f"{self.API}/login", login).json["access_token"]
        self.web.expect(200, "/_synapse/admin/v1/users/@boss:chat.test/override_ratelimit", {})
        self.room = f"{self.API}/rooms/" + self.web.expect(200, f"{self.API}/createRoom", {}).json["room_id"]

    def is_logged_in(self):
        return self.web.request(f"{self.API}/account/whoami").json.get("user_id") == "@boss:chat.test"

    def add(self, text):
        self.web.expect(200, f"{self.room}/send/m.room.message", {"msgtype": "m.text", "body": text})

    def items(self):
        events = self.web.expect(200, f"{self.room}/messages?dir=b&limit=1000").json["chunk"]
        return [event["content"]["body"] for event in events if event["type"] == "m.room.message"]

    def upload(self, name, content):
        uri = self.web.expect(200, f"/_matrix/media/v3/upload?filename={name}", content).json["content_uri"]
        return uri.replace("mxc://", "/_matrix/client/v1/media/download/")


class Wagtail(Service):
    def post(self, status, path, form):
        return self.web.expect(status, path, form=form | {"csrfmiddlewaretoken": self.web.cookies["csrftoken"]})

    def log_in(self, active):
        self.web.expect(200, "/admin/login/")
        self.post(302, "/admin/login/", {"username": "boss", "password": PASSWORD})

    def is_logged_in(self):
        return self.web.request("/admin/api/main/pages/?limit=1").status == 200

    def add(self, text):
        self.post(302, "/admin/pages/add/home/homepage/3/", {"title": text, "slug": text, "action-publish": "1"})

    def items(self):
        return [page["title"] for page in self.web.expect(200, "/admin/api/main/pages/?child_of=3").json["items"]]

    def upload(self, name, content):
        number = self.post(200, "/admin/documents/multiple/add/", {"title": name, "files[]": (name, content)}).json["doc_id"]
        return f"/documents/{number}/{name}"


class JupyterHub(Service):
    has_uploads = False

    def log_in(self, active):
        self.web.expect(200, "/hub/login")
        form = {"username": "boss", "password": PASSWORD, "_xsrf": self.web.cookies["_xsrf"]}
        self.web.expect(302, "/hub/login", form=form)
        self.web.expect(200, "/hub/home")
        self.web.headers["X-XSRFToken"] = self.web.cookies["_xsrf"]

    def is_logged_in(self):
        return self.web.request("/hub/api/user").json.get("name") == "boss"

    def add(self, text):
        self.web.expect(201, f"/hub/api/users/{text}", {})

    def items(self):
        return [user["name"] for user in self.web.expect(200, "/hub/api/users").json if user["name"] != "boss"]


class Gitea(Service):
    """Its uploads are pushed commits."""

    owner = "www-data"
    indexed = ()
    ISSUES = "/api/v1/repos/boss/code/issues"

    def git(self, *words):
        cluster = self.web.cluster
        settings = ("-c", "user.name=Boss", "-c", "user.email=boss@app.test")
        there = cluster.net.enter(cluster.observer_host)
        return execute(*there, "git", *settings, *words, cwd=cluster.work, GIT_CONFIG_GLOBAL="/dev/null")

    def log_in(self, active):
        self.web.expect(303, "/user/login", form={"user_name": "boss", "password": PASSWORD})
        token = self.web.expect(201, "/api/v1/users/boss/tokens", {"name": "t", "scopes": ["all"]}, headers=BASIC).json["sha1"]
        self.token, self.url = {"Authorization": f"token {token}"}, f"http://boss:{token}@127.0.0.1/boss/code.git"
        self.web.expect(201, "/api/v1/user/repos", {"name": "code"}, headers=self.token)
        self.git("init", "--initial-branch=main", "pushed")

    def is_logged_in(self):
        return self.web.request("/user/settings").status == 200

    def add(self, text):
        self.web.expect(201, self.ISSUES, {"title": text}, headers=self.token)

    def items(self):
        return [issue["title"] for issue in self.web.expect(200, self.ISSUES, headers=self.token).json]

    def upload(self, name, content):
        (self.web.cluster.work / "pushed" / name).write_bytes(content)
        for words in (("add", name), ("commit", "--message", name), ("push", self.url, "main")):
            self.git("-C", "pushed", *words)
        # Gitea loses the work that it has taken from a queue, also in a crash on one host.
        wait_slowly(lambda: self.web.request(f"/boss/code/raw/branch/main/{name}").status == 200, 30, "the push is noted")
        newest = self.items()[0]
        wait_slowly(lambda: self.finds(newest), 30, f"{newest} is indexed")
        self.indexed += (newest,)
        return f"/boss/code/raw/branch/main/{name}"

    def finds(self, text):
        answer = self.web.request(f"{self.ISSUES}?q={text}", headers=self.token)
        return answer.status == 200 and text in [issue["title"] for issue in answer.json]

    def check_files(self, active):
        active.inside("ls", f"{FOLDER}/data/queues/common/CURRENT", f"{FOLDER}/data/indexers/issues.bleve")
        wait_slowly(lambda: all(map(self.finds, self.indexed)), 30, f"the search finds {self.indexed}")
        active.inside("git", "--git-dir", f"{FOLDER}/data/gitea-repositories/boss/code.git", "fsck", "--full", "--strict")
        self.git("clone", self.url, "cloned")
        assert self.git("-C", "cloned", "rev-list", "main").stdout == self.git("-C", "pushed", "rev-list", "main").stdout
        shutil.rmtree(self.web.cluster.work / "cloned")
