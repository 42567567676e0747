//! A safe wrapper around libyaml's YAML 1.1 parser, which has the same grammar as PyYAML.

use std::ffi::CStr;
use std::mem::MaybeUninit;

use super::events::{Event, Position, Problem, YamlError};

pub struct Yaml11<'t> {
    /// A raw pointer from a `Box`, because the parser keeps a pointer to itself.
    parser: *mut libyaml_rs::yaml_parser_t,
    text: &'t str,
}

impl<'t> Yaml11<'t> {
    pub fn new(text: &'t str) -> Self {
        let parser = Box::into_raw(Box::new(MaybeUninit::<libyaml_rs::yaml_parser_t>::uninit())).cast();
        // SAFETY: the allocation is valid until `drop`, and the text outlives `Self`.
        unsafe {
            assert!(
                libyaml_rs::yaml_parser_initialize(parser).ok,
                "initialization fails only when memory is exhausted"
            );
            libyaml_rs::yaml_parser_set_encoding(parser, libyaml_rs::YAML_UTF8_ENCODING);
            libyaml_rs::yaml_parser_set_input_string(parser, text.as_ptr(), text.len() as u64);
        }
        Self { parser, text }
    }

    /// After an error: the offset behind the colon, if the parser stopped at one as in `{a:[1]}`.
    pub fn missing_space(&self) -> Option<usize> {
        // SAFETY: the parser is initialized.
        let parser = unsafe { &*self.parser };
        let at = parser.problem_mark.index as usize;
        self.text.get(at..)?.strip_prefix(':')?.starts_with([',', '[', ']', '{', '}']).then_some(at + 1)
    }

    /// libyaml's messages are constants: they never quote the input.
    fn error(&self) -> YamlError {
        // SAFETY: the parser is initialized; `problem` and `context` are null or static C strings.
        let (parser, problem, context) = unsafe {
            let parser = &*self.parser;
            (parser, string(parser.problem.cast()), string(parser.context.cast()))
        };
        let problem = problem.unwrap_or_else(|| "syntax error".to_owned());
        let next_byte = self.text.as_bytes().get(parser.problem_mark.index as usize);
        let message = match context {
            _ if next_byte == Some(&b'\t') => "found a tab; indent with spaces".to_owned(),
            Some(context) if context == "while scanning an alias" => {
                format!("{problem} {context}; put a value that begins with * in quotes")
            }
            Some(context) if parser.context_mark.line != parser.problem_mark.line => {
                format!("{problem} {context} that starts on line {}", parser.context_mark.line + 1)
            }
            Some(context) => format!("{problem} {context}"),
            None => problem,
        };
        // Text pasted from a web page often has them, and they look like spaces.
        let hint = match self.text.lines().position(|line| line.contains(":\u{a0}") || line.starts_with('\u{a0}')) {
            Some(index) => format!("; line {} has a non-breaking space", index + 1),
            None => String::new(),
        };
        position(parser.problem_mark).error(Problem::Syntax(message + &hint))
    }

    pub fn next_event(&mut self) -> Result<(Event, Position), YamlError> {
        loop {
            let mut raw = MaybeUninit::<libyaml_rs::yaml_event_t>::uninit();
            // SAFETY: the parser is initialized. A successful call initializes the event, which is deleted once, after
            // its strings have been copied.
            let (event, at) = unsafe {
                if !libyaml_rs::yaml_parser_parse(self.parser, raw.as_mut_ptr()).ok {
                    return Err(self.error());
                }
                let raw = raw.assume_init_mut();
                let copied = (convert(raw), position(raw.start_mark));
                libyaml_rs::yaml_event_delete(raw);
                copied
            };
            if let Some(event) = event {
                return Ok((event, at));
            }
        }
    }
}

impl Drop for Yaml11<'_> {
    fn drop(&mut self) {
        // SAFETY: `new` allocated and initialized the parser, and nothing uses it afterwards.
        unsafe {
            libyaml_rs::yaml_parser_delete(self.parser);
            drop(Box::from_raw(self.parser.cast::<MaybeUninit<libyaml_rs::yaml_parser_t>>()));
        }
    }
}

fn position(mark: libyaml_rs::yaml_mark_t) -> Position {
    Position { line: mark.line as usize + 1, column: mark.column as usize + 1 }
}

/// `None` for events that carry nothing.
///
/// # Safety
/// The event must come from `yaml_parser_parse` and must not have been deleted.
unsafe fn convert(event: &libyaml_rs::yaml_event_t) -> Option<Event> {
    // SAFETY: the type of the event selects the field of the union, whose pointers are valid until it is deleted.
    unsafe {
        Some(match event.type_ {
            libyaml_rs::YAML_STREAM_START_EVENT | libyaml_rs::YAML_DOCUMENT_END_EVENT => return None,
            libyaml_rs::YAML_DOCUMENT_START_EVENT => Event::DocumentStart,
            libyaml_rs::YAML_ALIAS_EVENT => Event::Alias(string(event.data.alias.anchor).unwrap_or_default()),
            libyaml_rs::YAML_SCALAR_EVENT => {
                let scalar = &event.data.scalar;
                let bytes = std::slice::from_raw_parts(scalar.value, scalar.length as usize);
                Event::Scalar {
                    text: String::from_utf8_lossy(bytes).into_owned(),
                    plain: scalar.style == libyaml_rs::YAML_PLAIN_SCALAR_STYLE,
                    anchor: string(scalar.anchor),
                    tag: string(scalar.tag),
                }
            }
            libyaml_rs::YAML_SEQUENCE_START_EVENT => Event::SequenceStart(string(event.data.sequence_start.anchor)),
            libyaml_rs::YAML_MAPPING_START_EVENT => Event::MappingStart(string(event.data.mapping_start.anchor)),
            libyaml_rs::YAML_SEQUENCE_END_EVENT | libyaml_rs::YAML_MAPPING_END_EVENT => Event::End,
            _ => Event::StreamEnd,
        })
    }
}

/// # Safety
/// The pointer must be null or point to a C string.
unsafe fn string(pointer: *const u8) -> Option<String> {
    // SAFETY: guaranteed by the caller.
    (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer.cast()) }.to_string_lossy().into_owned())
}
