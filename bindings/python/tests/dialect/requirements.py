"""Which parts of SQLAlchemy's suite run.

By itself the suite asks for less than SQLite can do: OPEN adds the rest. CLOSED is what is left out, with the reasons. All but
its last group fails with SQLAlchemy's own driver for SQLite, too.
"""

from sqlalchemy.testing import exclusions
from sqlalchemy.testing.requirements import SuiteRequirements

OPEN = """
    autocommit check_constraint_reflection column_collation_reflection computed_columns computed_columns_reflect_persisted
    computed_columns_stored computed_columns_virtual create_table_as create_temp_table_as ctes ctes_with_values
    date_historic datetime_historic datetime_literals dbapi_lastrowid except_ expression_server_defaults
    fk_constraint_option_reflection_ondelete_noaction fk_constraint_option_reflection_ondelete_restrict
    fk_constraint_option_reflection_onupdate_restrict float_or_double_precision_behaves_generically
    foreign_key_constraint_name_reflection foreign_key_constraint_option_reflection_ondelete
    foreign_key_constraint_option_reflection_onupdate has_temp_table index_ddl_if_exists indexes_check_column_order
    indexes_with_expressions infinity_floats inline_check_constraint_reflection intersect json_type
    legacy_unconditional_json_extract nullsordering nvarchar_types percent_schema_names
    precision_numerics_retains_significant_digits reflect_table_options reflects_pk_names regexp_match
    repeated_column_foreign_keys repeated_remote_col_foreign_keys savepoints server_defaults skip_autocommit_rollback
    supports_bitwise_and supports_bitwise_not supports_bitwise_or supports_bitwise_shift supports_bitwise_xor
    table_ddl_if_exists temp_table_names temporary_views timestamp_microseconds tuple_in unicode_ddl update_from uuid_data_type
    views window_functions window_range window_range_numeric
"""

CLOSED = {
    # SQLite lacks it.
    "constraints without a name have none": "implicitly_named_constraints",
    "no parentheses around the parts of a UNION": """parens_in_union_contained_select_w_limit_offset
        parens_in_union_contained_select_wo_limit_offset""",
    "LIMIT and no FETCH": """fetch_expression fetch_first fetch_no_order_by fetch_offset_with_options fetch_percent
        fetch_ties""",
    "no names for the columns of VALUES": "table_value_constructor",
    "one table in DELETE": "ctes_with_update_delete delete_from",
    "no DISTINCT ON": "supports_distinct_on",
    "no ranges of times in a window": "window_range_non_numeric",
    "no arrays and intervals": "array_type datetime_interval",
    "no comments": """comment_reflection comment_reflection_full_unicode constraint_comment_reflection
        temp_table_comment_reflection""",
    "no materialized views, and no CREATE OR REPLACE": """create_or_replace_view materialized_views
        materialized_views_reflect_pk""",
    "no identity columns": "identity_columns identity_columns_standard",
    "no tables without columns": "reflect_tables_no_columns",
    "no included columns in an index": "index_reflects_included_columns",
    "computed columns are not stored by default": "computed_columns_default_persisted",
    "decimals are stored as doubles": "precision_numerics_many_significant_digits",
    "no regexp_replace": "regexp_replace",
    # SQLAlchemy's dialect for SQLite lacks it.
    "times are stored without their zone": "datetime_timezone datetime_timezone_historic time_timezone",
    "indexes of expressions are not reflected": """reflect_indexes_with_ascdesc_as_expression
        reflect_indexes_with_expressions""",
    "constraints are not reflected as indexes, nor indexes as constraints": """foreign_keys_reflect_as_index
        unique_constraints_reflect_as_index unique_index_reflect_as_unique_constraints""",
    "JSON is text": "json_deserializer_binary",
    # A cluster lacks it (docs/using/sql.md, docs/using/python.md).
    "the databases of a cluster cannot be attached": """cross_schema_fk_reflection default_schema_name_switch
        schema_create_delete schemas""",
}


def _requirement(rule, *reason):
    return property(lambda _: rule(*reason))


Requirements = type(
    "Requirements",
    (SuiteRequirements,),
    {name: _requirement(exclusions.open) for name in OPEN.split()}
    | {name: _requirement(exclusions.closed, reason) for reason, names in CLOSED.items() for name in names.split()},
)
