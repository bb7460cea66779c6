CREATE FUNCTION public.forebay_users() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET datestyle = 'ISO' SET bytea_output = 'hex' AS $forebay$
DECLARE
    -- Made by Forebay, which also replaces and drops it.
    -- The types of its columns: 23
    -- Until the row is known, any row of the table may have changed.
    payload text := '{"x": "", "s": "public", "t": "users"}';
    may_notify boolean := false;
    about text;
    changed_row text;
    sent bigint;
BEGIN
    BEGIN
        may_notify := has_function_privilege('pg_notify(text, text)'::regprocedure, 'EXECUTE');
        about := '{"x": "' || pg_current_xact_id()::text || '", "s": "public", "t": "users"';
        payload := about || '}';
        -- The bytes that the transaction has sent; -1 if the queue was crowded when it began.
        sent := coalesce(nullif(current_setting('forebay.sent', true), ''), '0')::bigint;
        IF sent = 0 AND pg_notification_queue_usage() > 0.5 THEN sent := -1; END IF;
        IF sent < 0 THEN
            may_notify := false;
        ELSIF TG_OP <> 'TRUNCATE' AND sent < 8388608 THEN
            changed_row := about || ', "c": ["id"]';
            IF TG_OP <> 'INSERT' THEN changed_row := changed_row || ', "o": ' || to_jsonb(ARRAY[CASE WHEN OLD.id IS NULL THEN NULL ELSE format('%s', OLD.id) END]::text[])::text; END IF;
            IF TG_OP <> 'DELETE' THEN changed_row := changed_row || ', "n": ' || to_jsonb(ARRAY[CASE WHEN NEW.id IS NULL THEN NULL ELSE format('%s', NEW.id) END]::text[])::text; END IF;
            IF octet_length(changed_row) < 7900 THEN payload := changed_row || '}'; END IF;
            sent := sent + octet_length(payload);
        END IF;
        PERFORM set_config('forebay.sent', sent::text, true);
    EXCEPTION WHEN OTHERS THEN
        -- The application's write goes on.
    END;
    IF may_notify THEN PERFORM pg_notify('forebay', payload); END IF;
    RETURN NULL;
END
$forebay$;
CREATE TRIGGER forebay_users_row AFTER INSERT OR UPDATE OR DELETE ON public.users FOR EACH ROW EXECUTE FUNCTION public.forebay_users();
ALTER TABLE public.users ENABLE ALWAYS TRIGGER forebay_users_row;
CREATE TRIGGER forebay_users_truncate AFTER TRUNCATE ON public.users FOR EACH STATEMENT EXECUTE FUNCTION public.forebay_users();
ALTER TABLE public.users ENABLE ALWAYS TRIGGER forebay_users_truncate;
