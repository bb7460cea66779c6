"""Types the requests into one psql, with the parameters in its variables."""

import os
import subprocess
import sys
from itertools import takewhile

from requests_of_scene import URL

END = "end of the answer"
LITERALS = {
    "int": str,
    "float": str,
    "decimal": str,
    "bool": str,
    "null": lambda _: "NULL",
    "bytes": lambda text: f"'\\x{text}'",
    "ints": lambda text: f"ARRAY[{text}]",
    "texts": lambda text: f"'{{{text}}}'",
}


def quote(text):
    return "'" + text.replace("'", "''") + "'"


def script(action, sql=None, *arguments):
    if action == "copy-in":
        return [f"{sql};", "\t".join(arguments), "\\."]
    lines = []
    for number, parameter in enumerate(arguments, 1):
        kind, _, text = parameter.partition(":")
        literal = LITERALS.get(kind, quote)(text)
        lines.append(f"\\set p{number} " + quote(literal.replace("\\", "\\\\")))
    return [*lines, f"{sql or action};"]


options = ["--no-psqlrc", "--no-align", "--pset=null=(null)", "--set=VERBOSITY=sqlstate"]
pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
with subprocess.Popen([os.environ["PSQL"], *options, URL], text=True, **pipes) as psql:
    for line in sys.stdin:
        print(*script(*line.rstrip("\n").split("\t")), f"\\echo {END}", sep="\n", file=psql.stdin, flush=True)
        answer = "".join(takewhile(lambda printed: printed != f"{END}\n", psql.stdout))
        print(answer.replace("ERROR:  ", "error ").replace("\n", "\\n"), flush=True)
