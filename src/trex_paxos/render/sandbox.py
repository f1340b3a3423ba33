"""The Jinja2 sandbox for all templates. It adds ``skipping`` and the limit in ``output`` to the
code that Jinja2 generates."""

from __future__ import annotations

from typing import Any

from jinja2 import nodes
from jinja2.compiler import CodeGenerator, Frame
from jinja2.runtime import Context
from jinja2.sandbox import SandboxedEnvironment

from trex_paxos.render.flags import Flags
from trex_paxos.render.members import Roster
from trex_paxos.render.output import Captured, check_product
from trex_paxos.render.skipping import Skips, skipping_filters

# ruff: noqa: ANN401 - a template can pass any value


class _Generator(CodeGenerator):
    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._skips: dict[int, str] = {}
        """By the id of a loop's body or test, the variable that holds the loop's ``Skips``."""

    def visit_For(self, node: nodes.For, frame: Frame) -> None:  # noqa: N802 - Jinja2's name
        skips = self._skips[id(node.body)] = self.temporary_identifier()
        if node.test:
            self._skips[id(node.test)] = skips
        self.writeline(f"{skips} = environment.skips()", node)
        super().visit_For(node, frame)
        self.writeline(f"{skips}.finish()")

    def blockvisit(self, body: Any, frame: Frame) -> None:
        if not (skips := self._skips.get(id(body))):
            super().blockvisit(body, frame)
            return
        self.writeline("try:")
        self.indent()
        super().blockvisit(body, frame)
        self.outdent()
        self.writeline("except Exception as error:")
        self.indent()
        self.writeline(f"if not {skips}.skip(error, {frame.symbols.refs.get('loop')}): raise")
        self.outdent()

    def visit(self, node: nodes.Node, *args: Any, **options: Any) -> None:
        if skips := self._skips.get(id(node)):
            self.write(f"{skips}.passes(lambda: ")
        super().visit(node, *args, **options)
        if skips:
            self.write(")")

    def buffer(self, frame: Frame) -> None:
        super().buffer(frame)
        self.writeline(f"{frame.buffer} = environment.captured()")


class Sandbox(SandboxedEnvironment):
    """Set ``roster`` before each run of a template."""

    code_generator_class = _Generator
    captured = Captured

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.roster = Roster(Flags())
        self.intercepted_binops |= {"*"}
        self.filters.update(skipping_filters(self.filters, lambda: self.roster))

    def skips(self) -> Skips:
        """The generated code calls this before each loop."""
        return Skips(self.roster)

    def call_binop(self, context: Context, operator: str, left: Any, right: Any) -> Any:
        """Apply an operator, unless it would repeat a string beyond the limit."""
        if operator != "*":
            return super().call_binop(context, operator, left, right)
        check_product(left, right)
        return left * right
