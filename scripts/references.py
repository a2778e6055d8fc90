"""Check that the repository refers only to things that exist.

Prose and strings name files, tests and methods, and nothing else notices when one of those is renamed.
"""

import ast
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parent.parent
TREES = ("raftkv", "cli", "benchmarks", "deploy", "docs", "examples", "proto", "scripts", "tests", ".ci", ".github")
CODE_TOURS = ("README.md", "CONTRIBUTING.md", "docs/architecture.md", "docs/design.md")
"""Pages on which every `module.py` and `Class.attribute` is ours. Other pages also name those of other projects."""


def main() -> int:
    """Print each problem, and return the exit status."""
    files = [*ROOT.iterdir(), *(path for tree in TREES for path in (ROOT / tree).rglob("*"))]
    texts = {
        file.relative_to(ROOT).as_posix(): file.read_text(errors="replace")
        for file in sorted(files)
        if file.is_file() and file.suffix not in (".pyc", ".png", ".so") and ".egg-info" not in str(file)
    }
    shipped = (ast.parse(text) for name, text in texts.items() if re.fullmatch(r"(raftkv|cli)/.*\.py", name))
    nodes = [node for module in shipped for node in _statements(module)]
    problems = [*missing_paths(texts), *missing_code(texts, nodes)]
    problems += untested_guarantees(texts)
    problems += empty_parts(texts)
    for problem in dict.fromkeys(problems):
        print(problem, file=sys.stderr)
    return 1 if problems else 0


def _statements(parent: ast.AST) -> Iterator[ast.AST]:
    """Yield all nested statements. This is faster than `ast.walk`, because it skips expressions."""
    for block in ("body", "orelse", "handlers", "finalbody", "cases"):
        for node in getattr(parent, block, ()):
            yield node
            yield from _statements(node)


def missing_paths(texts: dict[str, str]) -> Iterator[str]:
    """Report paths of pages and tests that do not exist. `texts` has the contents of each file."""
    for name, text in texts.items():
        for path in re.findall(r"(?<![\w/-])(?:docs|tests)/[\w/*%{-]*(?:\.\w+)?", text):
            is_pattern = re.search("[*%{]", path)
            if not is_pattern and not (ROOT / path).exists():
                yield f"{name}: {path} does not exist"


def empty_parts(texts: dict[str, str]) -> Iterator[str]:
    """Report what a reader of a clone finds empty in docs/: pages, sections, placeholders and directives of Sphinx."""
    for name, text in texts.items():
        if re.fullmatch(r"docs/.*\.md", name):
            prose = re.sub(r"(?ms)^```(?!\{).*?^```$", "code", text)
            # A section may begin with a subsection, but not with a heading of its own level or above.
            heading = r"^(#+) .*\n(?=(?:\s|<!--.*-->)*(?:\Z|(?!\1#)#+ ))"
            placeholder = r"^<!--(?!end-->).*-->(?=\s*(?:\Z|<!--))"
            for found in re.finditer(rf"{heading}|{placeholder}|^```\{{.*|\A\s*\Z", prose + "\n", re.MULTILINE):
                yield f"{name}: nothing to read at {found[0].strip()!r}: write the text, or generate it into the page"


def untested_guarantees(texts: dict[str, str]) -> Iterator[str]:
    """Report guarantees that no test names in a line "Guarantees: NAME, NAME.", and names that no page defines."""
    pages = texts["docs/guarantees.md"] + "\n" + texts["SECURITY.md"]
    defined = set(re.findall(r"^- `([a-z-]+)`: ", pages, re.MULTILINE))
    tested = set()
    for file, text in texts.items():
        if re.fullmatch(r"tests/.*/test_\w+\.py", file):
            names = set(re.findall(r"[\w-]+", " ".join(re.findall(r"\bGuarantees: ([^.]*)\.", text))))
            yield from (f"{file}: no page defines the guarantee {name}" for name in sorted(names - defined))
            tested |= names
    yield from (f"no test names the guarantee {name} in its docstring" for name in sorted(defined - tested))


def missing_code(texts: dict[str, str], nodes: list[ast.AST]) -> Iterator[str]:
    """Report modules and attributes that the `CODE_TOURS` name in vain. `nodes` are those of the shipped code."""
    classes = defaultdict(list)
    for node in nodes:
        if isinstance(node, ast.ClassDef):
            classes[node.name].append(node)
    for page in CODE_TOURS:
        for module in re.findall(r"`([\w/]+\.py)`", texts[page]):
            if not any(f"/{name}".endswith(f"/{module}") for name in texts):
                yield f"{page}: {module} does not exist"
        for owner, attribute in re.findall(r"\b([A-Z][a-z]\w+)\.([a-z_]+)\b", texts[page]):
            if not any(attribute in _defined_names(one) for one in classes[owner]):
                yield f"{page}: {owner}.{attribute} is not defined"


def _defined_names(owner: ast.ClassDef) -> Iterator[str]:
    for node in ast.walk(owner):
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                yield name
            case ast.Attribute(attr=name, ctx=ast.Store()) | ast.AnnAssign(target=ast.Name(id=name)):
                yield name


if __name__ == "__main__":
    sys.exit(main())
