"""General helpers, in one module for each subject. They are also available as `__utils__`."""
