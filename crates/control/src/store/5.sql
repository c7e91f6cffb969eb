-- See sealing.rs. plain_text.rs moves the values of `password` here, and then clears the flag. New tables still have version 0.
ALTER TABLE passwords ADD sealed_password text;
ALTER TABLE about ADD has_plain_text boolean;
UPDATE about SET has_plain_text = version > 0;
