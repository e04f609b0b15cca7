//! The kind of device that a `User-Agent` names.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a rule can ask for: a form factor or an operating system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Device {
    /// A phone.
    Mobile,
    Tablet,
    Desktop,
    Android,
    Ios,
    Windows,
    Macos,
    Linux,
    Chromeos,
}

/// A visitor's device. Either part may be unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Platform {
    /// `Mobile`, `Tablet` or `Desktop`.
    pub form_factor: Option<Device>,
    pub system: Option<Device>,
}

impl Platform {
    /// Safari on an iPad calls itself a Mac by default, and cannot be told from one.
    #[must_use]
    pub fn of(user_agent: &[u8]) -> Platform {
        let text = String::from_utf8_lossy(user_agent);
        let has = |word: &str| text.contains(word);
        // In this order, because Android also says `Linux`, and iOS `like Mac OS X`.
        let (form_factor, system) = match () {
            () if has("iPad") => (Device::Tablet, Device::Ios),
            () if has("iPhone") || has("iPod") => (Device::Mobile, Device::Ios),
            () if has("Android") && has("Mobile") => (Device::Mobile, Device::Android),
            () if has("Android") => (Device::Tablet, Device::Android),
            () if has("Mobi") => return Platform { form_factor: Some(Device::Mobile), system: None },
            () if has("Windows") => (Device::Desktop, Device::Windows),
            () if has("Macintosh") => (Device::Desktop, Device::Macos),
            () if has("CrOS") => (Device::Desktop, Device::Chromeos),
            () if has("Linux") => (Device::Desktop, Device::Linux),
            () => return Platform::default(),
        };
        Platform { form_factor: Some(form_factor), system: Some(system) }
    }

    #[must_use]
    pub fn is(self, device: Device) -> bool {
        self.form_factor == Some(device) || self.system == Some(device)
    }
}

#[cfg(test)]
mod tests {
    use super::Device::*;
    use super::*;

    #[test]
    fn browsers_are_classified() {
        for (platform, form_factor, system) in [
            ("(iPhone; CPU iPhone OS 17_5 like Mac OS X) Mobile/15E148", Mobile, Ios),
            ("(iPad; CPU OS 17_5 like Mac OS X) CriOS/126.0 Mobile/15E148", Tablet, Ios),
            ("(Linux; Android 10; K) Chrome/126.0.0.0 Mobile Safari/537.36", Mobile, Android),
            ("(Linux; Android 10; K) Chrome/126.0.0.0 Safari/537.36", Tablet, Android),
            ("(Windows NT 10.0; Win64; x64; rv:127.0) Firefox/127.0", Desktop, Windows),
            ("(Macintosh; Intel Mac OS X 10_15_7) Version/17.5 Safari/605.1.15", Desktop, Macos),
            ("(X11; CrOS x86_64 14541.0.0) Chrome/126.0.0.0", Desktop, Chromeos),
            ("(X11; Linux x86_64; rv:127.0) Firefox/127.0", Desktop, Linux),
        ] {
            let found = Platform::of(format!("Mozilla/5.0 {platform}").as_bytes());
            assert_eq!(
                found,
                Platform { form_factor: Some(form_factor), system: Some(system) },
                "{platform}"
            );
        }
        assert_eq!(Platform::of(b"curl/8.5.0\xff"), Platform::default());
    }
}
