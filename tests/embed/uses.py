"""Ways in which a method can use a definition."""

IMPORTS = "import dataclasses, decimal, enum, functools, logging, msgspec, re, threading, types, typing\n"
USES = [  # A definition in which 11 becomes 12, and its use in a method.
    ("", "11"),
    ("FEE = 11", "[FEE for _ in 'a']"),
    ("FEES = {'a': [decimal.Decimal(11)]}", "FEES.get('a')"),
    ("FEES = {'a', 'b', 'c', '11'}", "'a' in FEES and 'a' in {'x', 'y', 'z'}"),
    ("def inner(): return 11\ndef outer(): return inner() or outer()", "outer()"),
    ("def fee(rate=11): return rate", "fee()"),
    ("fee = (lambda rate: lambda: rate)(11)", "fee()"),
    ("@functools.cache\ndef fee(): return 11", "fee()"),
    ("fee = functools.partial(max, 11)", "fee(0)"),
    ("fee = {'a': 11}.get", "fee('a')"),
    ("RULES = {'a': lambda: 11}", "RULES['a']()"),
    ("NAME = re.compile('a{11}')", "NAME.match('')"),
    ("class Fee(enum.IntEnum): LOW = 11", "list(Fee)"),
    ("@dataclasses.dataclass\nclass Fee: low: int = 11", "Fee()"),
    ("@dataclasses.dataclass\nclass Fee: low: int = dataclasses.field(default_factory=lambda: 11)", "Fee()"),
    ("class Fee(msgspec.Struct): low: int = 11", "Fee()"),
    ("class Fee(msgspec.Struct): low: int = msgspec.field(default_factory=lambda: 11)", "Fee()"),
    ("class Fee(typing.NamedTuple): low: int = 11", "Fee()"),
    ("class Fee(msgspec.Struct): low: int\nFEE = Fee(11)", "str(FEE)"),
    ("settings = types.SimpleNamespace(fee=11, process=id(types))", "settings.fee"),
    ("class Base:\n    @property\n    def _fee(self): return 11", "self._fee"),
    ("class Base: FEE = 11", "self.FEE"),
    ("@dataclasses.dataclass\nclass Order:\n    def fee(self): return 11", "orders[0].fee()"),
    ("FEES = {}\nFEES.update(a=11)", "FEES"),
    ("def configure(fee):\n    global FEE\n    FEE = fee\nconfigure(11)", "FEE"),
    ("RULES = []\ndef rule(f): RULES.append(f); return f\n@rule\ndef fee(): return 11", "RULES[0]()"),
    ("FEE = 11", "print(self._charge(FEE))"),
    ("import xmlrpc.client\nproxy = xmlrpc.client._Method(None, 'a')", "proxy, 11"),
    ("log, lock = logging.getLogger(__name__), threading.Lock()", "log.info(lock, 11)"),
]


def program(definition, use):
    cls = f"class Bank(Base):\n    def pay(self, orders: 'list[Order]'):\n        return {use}\n"
    return f"{IMPORTS}Base = Order = object\n{definition}\n{cls}"
