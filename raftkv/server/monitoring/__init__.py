"""The HTTP `pages` for operators, with the `health` checks and the `metrics` behind them."""
