"""Prints Markdown tables."""


def row(*cells):
    texts = [" ".join(map(str, cell)) if isinstance(cell, list) else str(cell) for cell in cells]
    print(f"| {' | '.join(texts)} |")


def head(*names):
    print()
    row(*names)
    row(*["---"] * len(names))
