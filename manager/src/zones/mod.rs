//! Spreads voters across zones, and keeps leaders in their preferred zones.
