//! Load checks on function bodies. Errors name the offending function.

use wasmparser::{
    BinaryReaderError, FuncToValidate, FuncValidatorAllocations, FunctionBody, KnownCustom, Name, Parser, Payload,
    ValidPayload, Validator, ValidatorResources,
};

use super::{
    BODY_BYTES_MAX, BR_TABLE_TARGETS_MAX, FIRST_NESTING_MAX, FUNCTION_LOOP_VALUES_MAX, FUNCTION_VALUES_MAX, LOCALS_MAX,
    LOOP_NESTING_MAX, LoadError, MODULE_LOOP_VALUES_MAX, MODULE_VALUES_MAX, NESTING_MAX, OPERANDS_MAX, Shape, body,
    features, too_many,
};

/// Function names in error messages are truncated to this length.
const NAME_CHARS_MAX: usize = 200;

/// Validates the function bodies of a module that has passed [`super::check_outline`], and checks their size limits.
/// Returns the error text for the first exceeded limit that applies only at older feature levels, if any.
pub fn check_functions(bytes: &[u8], shape: &Shape) -> Result<Option<String>, LoadError> {
    let mut checks = FunctionChecks { bytes, excess: None };
    let mut validator = Validator::new_with_features(features());
    let mut allocations = FuncValidatorAllocations::default();
    let (mut values, mut loop_values) = (0, 0);
    for payload in Parser::new(0).parse_all(bytes) {
        let ValidPayload::Func(function, body) = validator.payload(&payload?)? else { continue };
        let index = function.index;
        let sizes = checks.sizes(index, shape, &body)?;
        (values, loop_values) = (values + sizes.values, loop_values + sizes.loop_values);
        let operands = validate(function, &body, &mut allocations).map_err(|error| checks.invalid(index, error))?;
        checks.at_most(Some(index), "values on the operand stack", operands, [OPERANDS_MAX; 2])?;
    }
    checks.at_most(None, "values in all functions", values, [MODULE_VALUES_MAX; 2])?;
    checks.at_most(None, "locals in loops of all functions", loop_values, [MODULE_LOOP_VALUES_MAX; 2])?;
    Ok(checks.excess)
}

/// Validates a function, and returns the greatest height of its operand stack.
fn validate(
    function: FuncToValidate<ValidatorResources>,
    body: &FunctionBody<'_>,
    allocations: &mut FuncValidatorAllocations,
) -> Result<u64, BinaryReaderError> {
    let mut function = function.into_validator(std::mem::take(allocations));
    let mut reader = body.get_binary_reader();
    function.read_locals(&mut reader)?;
    reader.set_features(features());
    let mut operands = 0;
    while !reader.eof() {
        let offset = reader.original_position();
        reader.visit_operator(&mut function.visitor(offset))??;
        operands = operands.max(function.operand_stack_height());
    }
    let end = reader.original_position();
    reader.finish_expression(&function.visitor(end))?;
    *allocations = function.into_allocations();
    Ok(operands.into())
}

struct FunctionChecks<'a> {
    /// The whole module.
    bytes: &'a [u8],
    excess: Option<String>,
}

impl FunctionChecks<'_> {
    /// Measures function `index` and checks its size limits. Runs before validation, because these limits bound the
    /// validator's time too.
    fn sizes(&mut self, index: u32, shape: &Shape, body: &FunctionBody<'_>) -> Result<body::Sizes, LoadError> {
        self.at_most(Some(index), "bytes in a function", body.range().len() as u64, [BODY_BYTES_MAX as u64; 2])?;
        let sizes = body::measure(shape, body).map_err(|error| self.invalid(index, error))?;
        if let Some((instruction, offset)) = sizes.refused {
            return Err(LoadError::Form(format!(
                "the module uses `{instruction}` in {} (at byte {offset}); tables and segments must not change, as images hold only memory and \
                 globals: build without it",
                self.name(index)
            )));
        }
        for (what, found, limits) in [
            ("locals in a function", sizes.locals, [LOCALS_MAX.into(); 2]),
            ("blocks within blocks", sizes.nesting, [FIRST_NESTING_MAX, NESTING_MAX as u64]),
            ("loops within loops", sizes.loop_nesting, [LOOP_NESTING_MAX; 2]),
            ("targets of a br_table", sizes.targets, [BR_TABLE_TARGETS_MAX.into(); 2]),
            ("locals in loops of a function", sizes.loop_values, [FUNCTION_LOOP_VALUES_MAX; 2]),
            ("values in a function", sizes.values, [FUNCTION_VALUES_MAX; 2]),
        ] {
            self.at_most(Some(index), what, found, limits)?;
        }
        Ok(sizes)
    }

    /// Fails if `found > max`. If `found` exceeds only `first`, the limit without `Rules::runs_large_programs`, records
    /// that in `self.excess`. `function` is `None` for a module-wide total.
    fn at_most(
        &mut self,
        function: Option<u32>,
        what: &str,
        found: u64,
        [first, max]: [u64; 2],
    ) -> Result<(), LoadError> {
        let refusal = |max| too_many(what, found, max, &function.map_or("it".to_owned(), |index| self.name(index)));
        if found > max {
            return Err(LoadError::Form(refusal(max)));
        }
        if found > first && self.excess.is_none() {
            self.excess = Some(refusal(first));
        }
        Ok(())
    }

    fn invalid(&self, index: u32, error: BinaryReaderError) -> LoadError {
        LoadError::Form(format!("{}. The error is in {}", LoadError::from(error), self.name(index)))
    }

    /// Names a function by the module's name section, or else by its index.
    fn name(&self, index: u32) -> String {
        match find_name(self.bytes, index) {
            Some(name) => format!("the function {:?}", name.chars().take(NAME_CHARS_MAX).collect::<String>()),
            None => format!("function {index}"),
        }
    }
}

/// Looks a function up in the name section, which may be missing or malformed.
fn find_name(bytes: &[u8], index: u32) -> Option<&str> {
    let names = Parser::new(0).parse_all(bytes).map_while(Result::ok).find_map(|payload| {
        let Payload::CustomSection(section) = payload else { return None };
        if let KnownCustom::Name(names) = section.as_known() { Some(names) } else { None }
    })?;
    let functions =
        names.map_while(Result::ok).find_map(|names| if let Name::Function(map) = names { Some(map) } else { None })?;
    functions.into_iter().map_while(Result::ok).find(|naming| naming.index == index).map(|naming| naming.name)
}
