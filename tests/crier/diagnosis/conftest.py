from tests.tools.grades import guesses_give_no_orders

__all__ = ["guesses_give_no_orders"]
