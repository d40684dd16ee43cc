"""Lets a test continue after a failed assertion.

Otherwise an assertion about the wording of a comment would hide a later one about a file's content.
The failure is recorded, and it fails the test in the suite's report, although pytest sees a pass.
"""

import ast
import builtins
import contextlib
import traceback

import _pytest.assertion.rewrite

from . import record


@contextlib.contextmanager
def recorded_assertion():
    """Records the failure of the enclosed assertion instead of raising it."""
    try:
        yield
    except (AssertionError, LookupError, TypeError) as error:
        # The first frame is this function's, and the second is the test's.
        frame = traceback.extract_tb(error.__traceback__)[1]
        record.add_failure(frame.lineno, type(error), f"{frame.line}\n{error}")


class EncloseAssertions(ast.NodeTransformer):
    """Puts each assertion of a test function into `with recorded_assertion()`."""

    def visit_FunctionDef(self, node):
        return self.generic_visit(node) if node.name.startswith("test") else node

    def visit_Try(self, node):
        # The test may rely on catching the failure.
        return node if node.handlers else self.generic_visit(node)

    def visit_Assert(self, node):
        return self.enclose(node)

    def visit_Expr(self, node):
        # The older tests call methods such as `self.assertEqual`.
        called = getattr(node.value, "func", None)
        return self.enclose(node) if getattr(called, "attr", "").startswith("assert") else node

    def visit_With(self, node):
        # `pytest.raises` fails with an AssertionError if only the message is not as expected.
        self.generic_visit(node)
        return self.enclose(node) if "raises" in ast.unparse(node.items[0]).lower() else node

    def enclose(self, node):
        block = ast.parse("with recorded_assertion(): pass").body[0]
        for part in ast.walk(block):
            ast.copy_location(part, node)
        block.body = [node]
        return block


def install():
    """Adds the transformation to the one that pytest applies to every test file."""
    rewrite_asserts = _pytest.assertion.rewrite.rewrite_asserts

    def enclose_and_rewrite(tree, source, path=None, config=None):
        if "/test_" in str(path):
            tree = EncloseAssertions().visit(tree)
        return rewrite_asserts(tree, source, path, config)

    builtins.recorded_assertion = recorded_assertion
    _pytest.assertion.rewrite.rewrite_asserts = enclose_and_rewrite
