//! The words that stand for the values of an enum. Typed words match in any letter case, and with
//! surrounding spaces.

/// Defines an enum whose variants each have a word, as in `High = "high"`, with `ALL`, `as_str` and
/// `Display`.
///
/// List serde's traits after the name, as in `enum Priority: Serialize`, and they use the same
/// words.
#[macro_export]
macro_rules! spelled {
    (
        $(#[$outer:meta])* $vis:vis enum $name:ident: $($serde:path),+ {
            $($(#[$inner:meta])* $variant:ident = $word:literal,)+
        }
    ) => {
        $crate::spelled! {
            #[derive($($serde),+)] $(#[$outer])* $vis enum $name {
                $($(#[$inner])* #[serde(rename = $word)] $variant = $word,)+
            }
        }
    };
    (
        $(#[$outer:meta])* $vis:vis enum $name:ident {
            $($(#[$inner:meta])* $variant:ident = $word:literal,)+
        }
    ) => {
        $(#[$outer])*
        $vis enum $name {
            $($(#[$inner])* $variant,)+
        }

        impl $name {
            /// All values, in the order of their declaration.
            $vis const ALL: [Self; [$($word),+].len()] = [$(Self::$variant),+];

            /// The word for this value in input and output.
            $vis fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }
        }

        impl ::std::fmt::Display for $name {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

/// Whether `text` equals `word`, ignoring ASCII case and surrounding white space.
pub fn is(text: &str, word: &str) -> bool {
    text.trim().eq_ignore_ascii_case(word)
}

/// The value in `all` whose `word` matches `text`.
pub fn named<T: Copy>(all: &[T], word: fn(T) -> &'static str, text: &str) -> Option<T> {
    all.iter().copied().find(|value| is(text, word(*value)))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde::de::value::{Error, StrDeserializer};

    spelled! {
        #[derive(Debug, Clone, Copy, PartialEq)]
        enum Action: Deserialize {
            Retry = "retry",
            RunNow = "run-now",
        }
    }

    #[test]
    fn a_variant_has_the_same_word_everywhere() {
        assert_eq!(Action::ALL.map(Action::as_str), ["retry", "run-now"]);
        assert_eq!(Action::RunNow.to_string(), "run-now");
        assert_eq!(
            Action::deserialize(StrDeserializer::<Error>::new("run-now")),
            Ok(Action::RunNow)
        );
    }
}
